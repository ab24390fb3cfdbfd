// Package containerd writes containerd's config.toml in a schema that its
// version reads, and knows which version of Kubernetes runs on which containerd. It
// runs nothing and opens nothing.
package containerd

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Where things are; containerd's own defaults.
const (
	File       = "/etc/containerd/config.toml"
	CNIPlugins = "/opt/cni/bin"
	CNIConfigs = "/etc/cni/net.d"
)

const header = "# written by kubeinit; changes are overwritten\n"

// Config is what goes into config.toml. Everything else stays as containerd has
// it by default.
type Config struct {
	Version semver.Version
	// Sandbox is the image of the container that holds a pod together, as
	// kubeadm.PauseImage returns it.
	Sandbox string
	// ExtraTOML is merged into the file, without its comments. It may not set what kubeinit sets. The names of
	// its tables choose the schema of the file.
	ExtraTOML string
}

// The files of the schemas 2 and 3. Their arguments are the sandbox image and the setting for the CNI plug-ins.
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

// registry names the directory of mirrors and CAs. No version has a usable default: from 2.1 on, the CRI pulls through
// the transfer service, which takes one directory and gets none or a list (containerd#12415, #12636). The key conflicts
// with the older registry settings (containerd's hosts.md).
const registry = `
[plugins.%q.registry]
config_path = "/etc/containerd/certs.d"
`

// registryKey matches a table or a key named registry, but no comment or value.
var registryKey = regexp.MustCompile(`(?m)^[^#=\n]*\bregistry\b`)

// Render returns the file. The error names every invalid field, or what is wrong with ExtraTOML.
func Render(c Config) ([]byte, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	extra, err := parseExtra(c.ExtraTOML)
	if err != nil {
		return nil, err
	}
	number, err := chooseSchema(c.Version, extra)
	if err != nil {
		return nil, err
	}
	schema, imagePlugin, binaries := schema2, criTable, `bin_dir = "`+CNIPlugins+`"`
	if number == 3 {
		schema, imagePlugin = schema3, imagesTable
		if c.Version.Minor > 0 {
			binaries = `bin_dirs = ["` + CNIPlugins + `"]` // since 2.1, where bin_dir is deprecated
		}
	}
	text := fmt.Sprintf(schema, c.Sandbox, binaries)
	if !registryKey.MatchString(c.ExtraTOML) {
		text += fmt.Sprintf(registry, imagePlugin)
	}
	if c.ExtraTOML == "" {
		return []byte(header + text), nil
	}
	merged, err := merge(text, extra)
	if err != nil {
		return nil, err
	}
	return append([]byte(header), merged...), nil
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
