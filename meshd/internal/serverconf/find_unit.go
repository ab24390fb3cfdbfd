package serverconf

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// unitDirs have the units of the system, in the order of their precedence (systemd.unit(5)).
var unitDirs = []string{
	"etc/systemd/system", "run/systemd/system", "usr/local/lib/systemd/system", "usr/lib/systemd/system", "lib/systemd/system",
}

// findUnit returns the server of the first systemd unit that starts OpenVPN with the file, or else the zero Instance.
// For a template such as openvpn@.service, it tries the instance that is named after the file.
func findUnit(root, file string) (Instance, error) {
	stem := strings.TrimSuffix(filepath.Base(file), filepath.Ext(file))
	var units []string
	for _, dir := range unitDirs {
		paths, _ := filepath.Glob(filepath.Join(root, dir, "*.service")) // the pattern is valid
		for _, path := range paths {
			units = append(units, strings.Replace(filepath.Base(path), "@.", "@"+stem+".", 1))
		}
	}
	for _, unit := range units {
		dir, command := readUnit(root, unit)
		// ExecStart may begin with prefix characters (systemd.service(5)). A line that does not parse has no words.
		words, _ := splitLine(strings.TrimLeft(command, "-+!:"))
		if len(words) == 0 || !strings.HasPrefix(filepath.Base(words[0]), "openvpn") {
			continue
		}
		source, err := sourceOf(parseArguments(words[1:]), root, dir, file)
		if err != nil || source.File == "" {
			continue
		}
		if strings.Contains(command, "$") {
			return Instance{}, fmt.Errorf("the command line of %s has variables, so its options are known only while the server runs", unit)
		}
		source.Version = versionOf(filepath.Join(root, words[0]))
		return Instance{Source: source, Origin: unit}, nil
	}
	return Instance{}, nil
}

// unitFiles returns the file of a unit, followed by its drop-ins in the order in which they apply. If several files have
// the same name, a file of the unit wins over a file of its template, and then the earlier directory in unitDirs wins.
// The first path is empty if the unit has no file.
func unitFiles(root, unit, template string) []string {
	var main string
	dropIns := make(map[string]string) // by file name
	for _, name := range []string{unit, template} {
		for _, dir := range unitDirs {
			path := filepath.Join(root, dir, name)
			if _, err := os.Stat(path); err == nil {
				main = cmp.Or(main, path)
			}
			paths, _ := filepath.Glob(path + ".d/*.conf")
			for _, path := range paths {
				dropIns[filepath.Base(path)] = cmp.Or(dropIns[filepath.Base(path)], path)
			}
		}
	}
	paths := []string{main}
	for _, name := range slices.Sorted(maps.Keys(dropIns)) {
		paths = append(paths, dropIns[name])
	}
	return paths
}

// readUnit returns WorkingDirectory and ExecStart of a unit, after its drop-ins and with the common specifiers expanded.
func readUnit(root, unit string) (dir, command string) {
	prefix, instance, _ := strings.Cut(strings.TrimSuffix(unit, ".service"), "@")
	specifiers := strings.NewReplacer("%%", "%", "%i", instance, "%I", strings.ReplaceAll(instance, "-", "/"), "%p", prefix,
		"%t", "/run", "%E", "/etc", "%L", "/var/log", "%S", "/var/lib")
	for _, path := range unitFiles(root, unit, prefix+"@.service") {
		text, _ := ReadFile(path) // a masked unit is no regular file
		for line := range strings.Lines(strings.ReplaceAll(string(text), "\\\n", " ")) {
			key, value, _ := strings.Cut(line, "=")
			value = specifiers.Replace(strings.TrimSpace(value))
			switch strings.TrimSpace(key) {
			case "WorkingDirectory":
				dir = strings.TrimPrefix(value, "-")
			case "ExecStart":
				command = value
			}
		}
	}
	return cmp.Or(dir, "/"), command
}
