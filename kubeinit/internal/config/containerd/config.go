// Package containerd generates containerd's config.toml, in a schema that the installed containerd reads. It also
// knows which versions of containerd each version of Kubernetes needs. The package runs no program and opens no file.
//
// The schema is the value of "version" in config.toml. containerd 1.6 and 1.7 read schema 2. containerd 2 has schema 3,
// in which the tables of the CRI plug-in have other names, but it also reads schema 2.
package containerd

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Paths on a host. They are containerd's defaults.
const (
	File       = "/etc/containerd/config.toml"
	CNIPlugins = "/opt/cni/bin"
	CNIConfigs = "/etc/cni/net.d"
)

const header = "# kubeinit sets some of these keys, and keeps all others\n"

// Config has the settings for config.toml. All other settings keep containerd's defaults.
type Config struct {
	Version semver.Version // containerd's version
	// Sandbox is the pause image, as kubeadm.PauseImage returns it.
	Sandbox string
	// ExtraTOML has the operator's settings. Render merges them into the file and drops the comments. ExtraTOML may not
	// set a key that kubeinit sets. The names of its tables decide the schema of the file.
	ExtraTOML string
	// Existing is the host's present config.toml. Render keeps the keys in it that kubeinit does not set.
	Existing []byte
	// Record is the host's present RecordFile.
	Record []byte
}

// schema2 and schema3 are the format strings of config.toml in each schema. Their arguments are the sandbox image, and
// the line that names the directory of the CNI plug-ins.
const (
	schema2 = `version = 2

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = %q

[plugins."io.containerd.grpc.v1.cri".cni]
%s
conf_dir = "` + CNIConfigs + `"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
SystemdCgroup = true
`
	schema3 = `version = 3

[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = %q

[plugins."io.containerd.cri.v1.runtime".cni]
%s
conf_dir = "` + CNIConfigs + `"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
SystemdCgroup = true
`
)

// registry is the format string of the table that names the directory of registry mirrors and CAs. kubeinit names the
// directory, because no version of containerd has a usable default. From 2.1 on, the CRI pulls through the transfer
// service. That service takes one directory, but by default it gets none or a list (containerd#12415, #12636).
//
// config_path conflicts with the older registry settings (containerd's hosts.md), so Render omits the table if
// ExtraTOML or the existing file has registry settings.
const registry = `
[plugins.%q.registry]
config_path = "` + registryDir + `"
`

const registryDir = "/etc/containerd/certs.d"

// registryKey matches a table or a key named registry, but no comment or value.
var registryKey = regexp.MustCompile(`(?m)^[^#=\n]*\bregistry\b`)

// Render returns the content of config.toml. The error names every invalid field, or what is wrong with ExtraTOML
// or with the existing file.
func Render(c Config) ([]byte, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	extra, err := parseExtra(c.ExtraTOML)
	if err != nil {
		return nil, err
	}
	host, err := readExisting(c.Existing, c.Record, extra)
	if err != nil {
		return nil, err
	}
	schema, err := chooseSchema(c.Version, host.schema, extra)
	if err != nil {
		return nil, err
	}
	format, imagePlugin := schema2, criTable
	cniSetting := `bin_dir = "` + CNIPlugins + `"`
	if schema >= 3 {
		format, imagePlugin = schema3, imagesTable
		if c.Version.Minor > 0 {
			cniSetting = `bin_dirs = ["` + CNIPlugins + `"]` // since 2.1, where bin_dir is deprecated
		}
	}
	text := fmt.Sprintf(format, c.Sandbox, cniSetting)
	if !registryKey.MatchString(c.ExtraTOML) && !host.hasRegistry() {
		text += fmt.Sprintf(registry, imagePlugin)
	}
	settings, err := merge(text, extra)
	if err != nil {
		return nil, err
	}
	settings["version"] = int64(schema)
	all, onlyOurs := host.keys, len(host.keys) == 0
	overlay(all, settings)
	for _, path := range cgroupDrivers(all) { // The kubelet has the systemd driver for the pods of every runtime.
		if lookUp(extra, path) == nil {
			set(all, path, true)
		}
	}
	switch {
	case reflect.DeepEqual(host.all, all): // a new layout alone would restart containerd
		return c.Existing, nil
	case len(extra) == 0 && onlyOurs:
		return []byte(header + text), nil
	}
	merged, err := toml.Marshal(all)
	return append([]byte(header), merged...), err
}

func (c Config) check() error {
	var errs []error
	if schemaOf(c.Version) == 0 {
		errs = append(errs, fmt.Errorf("containerd %s: want 1.6, 1.7 or 2", c.Version))
	}
	if c.Sandbox == "" || strings.ContainsAny(c.Sandbox, " \t\n\"\\") {
		errs = append(errs, fmt.Errorf("sandbox image %q: want a reference to an image", c.Sandbox))
	}
	return errors.Join(errs...)
}
