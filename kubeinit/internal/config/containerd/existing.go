package containerd

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
)

// RecordFile names the keys of config.toml that are from Config.ExtraTOML, one on each line. Without it, a key that has left
// the inventory would look like a key of the host, and would stay. Comments in config.toml would not do: other tools drop
// them, and each change of that file restarts containerd.
const RecordFile = "/etc/containerd/kubeinit-keys"

// keyPath is a key with the tables above it.
type keyPath []string

// existing is a host's present config.toml.
type existing struct {
	all    table // every key
	keys   table // the keys that kubeinit has not set
	schema int   // the schema that keys depend on; 0 if they suit any schema
}

// readExisting separates the host's own keys in a config.toml from those that kubeinit sets now or has set before.
func readExisting(text, record []byte, extra table) (existing, error) {
	e := existing{all: table{}, keys: table{}}
	if err := toml.Unmarshal(text, &e.all); err != nil {
		where := File
		if decode, ok := errors.AsType[*toml.DecodeError](err); ok {
			line, _ := decode.Position()
			where = fmt.Sprint(File, ":", line)
		}
		return e, fmt.Errorf("%s: %w; correct the file, or delete it", where, err)
	}
	overlay(e.keys, e.all)
	ours := slices.Concat(ownPaths(), cgroupDrivers(e.keys), paths(extra))
	for line := range bytes.Lines(record) {
		var path keyPath
		if json.Unmarshal(line, &path) == nil && len(path) > 0 {
			ours = append(ours, path)
		}
	}
	for _, plugin := range []string{criTable, imagesTable} {
		if path := (keyPath{"plugins", plugin, "registry", "config_path"}); lookUp(e.keys, path) == registryDir {
			ours = append(ours, path)
		}
	}
	for _, path := range ours {
		remove(e.keys, path)
	}
	e.enableCRI()
	if version, _ := e.all["version"].(int64); version >= 2 {
		if len(e.keys) > 0 {
			e.schema = int(version)
		}
		return e, nil
	}
	return e, e.adoptSchema1()
}

// ownPaths returns the keys that kubeinit sets for any version of containerd.
func ownPaths() (all []keyPath) {
	for _, format := range []string{schema2, schema3} {
		own, _ := parseExtra(fmt.Sprintf(format, "", "bin_dir = ''\nbin_dirs = []")) // the formats are valid TOML
		all = append(all, paths(own)...)
	}
	return all
}

// cgroupDrivers returns the key SystemdCgroup of each runtime in a configuration that is based on runc, as NVIDIA's is.
func cgroupDrivers(t table) (all []keyPath) {
	for _, path := range paths(t) {
		if last := len(path) - 1; path[last] == "runtime_type" && lookUp(t, path) == "io.containerd.runc.v2" {
			all = append(all, append(path[:last], "options", "SystemdCgroup"))
		}
	}
	return all
}

// Edited reports whether the present config.toml has a value of the host that the original file lacks. record is the content
// of RecordFile. A file that does not load counts as edited.
func Edited(original, present, record []byte) bool {
	before, _ := readExisting(original, record, nil) // kubeinit has merged into that file, so it loads
	now, err := readExisting(present, record, nil)
	return err != nil || slices.ContainsFunc(paths(now.keys), func(path keyPath) bool {
		return !reflect.DeepEqual(lookUp(now.keys, path), lookUp(before.keys, path))
	})
}

// enableCRI takes the kubelet's plug-in out of disabled_plugins, where Docker's package of containerd has it.
func (e *existing) enableCRI() {
	disabled, _ := e.keys["disabled_plugins"].([]any)
	others := slices.DeleteFunc(slices.Clone(disabled), func(name any) bool {
		return name == "cri" || name == criTable || name == runtimeTable || name == imagesTable
	})
	switch {
	case len(others) == len(disabled):
	case len(others) == 0:
		delete(e.keys, "disabled_plugins")
	default:
		e.keys["disabled_plugins"] = others
	}
}

// adoptSchema1 handles a file without a version. That schema has short names for the plug-ins, which later schemas refuse.
func (e *existing) adoptSchema1() error {
	plugins, _ := e.keys["plugins"].(table)
	names := slices.Sorted(maps.Keys(plugins))
	for _, key := range []string{"disabled_plugins", "required_plugins"} {
		list, _ := e.keys[key].([]any)
		for _, name := range list {
			names = append(names, fmt.Sprint(name))
		}
	}
	for _, name := range names {
		if !strings.HasPrefix(name, "io.containerd.") {
			return fmt.Errorf("%s names the plug-in %q as in version 1 of that file; write its full name, and add version = 2", File, name)
		}
	}
	if len(plugins) > 0 {
		e.schema = 2
	}
	return nil
}

// hasRegistry reports whether the host has registry settings. The output of "containerd config default" has only empty ones.
func (e *existing) hasRegistry() bool {
	return slices.ContainsFunc(paths(e.keys), func(path keyPath) bool {
		return slices.Contains(path, "registry") && lookUp(e.keys, path) != ""
	})
}

// Record returns the content of RecordFile, which is empty if extraTOML has no keys. The caller must write it after config.toml.
func Record(extraTOML string) ([]byte, error) {
	extra, err := parseExtra(extraTOML)
	var record []byte
	for _, path := range paths(extra) {
		list, _ := json.Marshal(path) // a list of strings has a JSON form
		record = append(append(record, list...), '\n')
	}
	return record, err
}

// paths returns the sorted paths of the values in a table and in the tables below it.
func paths(t table) (all []keyPath) {
	for _, key := range slices.Sorted(maps.Keys(t)) {
		inner, isTable := t[key].(table)
		if !isTable {
			all = append(all, keyPath{key})
		}
		for _, path := range paths(inner) {
			all = append(all, append(keyPath{key}, path...))
		}
	}
	return all
}

func lookUp(t table, path keyPath) any {
	for _, key := range path[:len(path)-1] {
		t, _ = t[key].(table)
	}
	return t[path[len(path)-1]]
}

// set sets a value, and creates the tables above it.
func set(t table, path keyPath, value bool) {
	nested := table{path[len(path)-1]: value}
	for _, key := range slices.Backward(path[:len(path)-1]) {
		nested = table{key: nested}
	}
	overlay(t, nested)
}

// remove deletes a value, and the tables that become empty by that.
func remove(t table, path keyPath) {
	if len(path) == 1 {
		delete(t, path[0])
	} else if inner, _ := t[path[0]].(table); len(inner) > 0 {
		remove(inner, path[1:])
		if len(inner) == 0 {
			delete(t, path[0])
		}
	}
}

// overlay sets the values of from in into, which gets tables of its own.
func overlay(into, from table) {
	for key, value := range from {
		inner, isTable := value.(table)
		if !isTable {
			into[key] = value
			continue
		}
		target, exists := into[key].(table)
		if !exists {
			target = table{}
			into[key] = target
		}
		overlay(target, inner)
	}
}
