package containerd

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
)

// CheckEffective returns an error if pods would not run as kubeinit has configured them. written is a result of Render, and
// dump is the output of "containerd config dump", which includes the imported files. In containerd 1, an imported file
// replaces the whole table of a plug-in, and not only the keys that the file has.
func CheckEffective(written, dump []byte) error {
	var want, have table
	if toml.Unmarshal(written, &want) != nil || toml.Unmarshal(dump, &have) != nil {
		return nil // The start of containerd will say what is wrong.
	}
	var lost []string
	for _, plugin := range []string{criTable, runtimeTable} {
		if lookUp(want, keyPath{"plugins", plugin, "cni"}) == nil { // the table of the other schema
			continue
		}
		for _, key := range []string{"bin_dir", "bin_dirs", "conf_dir"} {
			path := keyPath{"plugins", plugin, "cni", key}
			if w, h := lookUp(want, path), lookUp(have, path); w != nil && h != nil && !reflect.DeepEqual(w, h) {
				lost = append(lost, fmt.Sprintf("%s = %q", key, w))
			}
		}
		name, _ := lookUp(have, keyPath{"plugins", plugin, "containerd", "default_runtime_name"}).(string)
		driver := keyPath{"plugins", plugin, "containerd", "runtimes", name, "options", "SystemdCgroup"}
		isRunc := slices.ContainsFunc(cgroupDrivers(have), func(path keyPath) bool { return slices.Equal(path, driver) })
		if isRunc && lookUp(have, driver) != true {
			lost = append(lost, "SystemdCgroup = true for the runtime "+name)
		}
	}
	if len(lost) == 0 {
		return nil
	}
	return fmt.Errorf("the configuration that containerd loads lacks %s", strings.Join(lost, ", "))
}
