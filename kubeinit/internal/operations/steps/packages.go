package steps

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"path"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Programs are the Kubernetes binaries that every node has.
var Programs = []string{"kubeadm", "kubelet", "kubectl"}

// packages adds the steps that provide the Kubernetes binaries and the container runtime on a node. The inventory's source
// says whether they come from the bundle or from the package manager. If they are preinstalled, or if this run lacks the
// bundle, the step only checks the minor version of the installed binaries.
func (b *Builder) packages(h *inventory.Host) {
	switch source := b.in.Inventory.Cluster.Source; {
	case source == inventory.SourceBundle && !b.in.BundleMissing:
		b.fromBundle(h)
	case source.Packaged():
		b.repository(h)
		b.fromPackages(h)
	default:
		b.steps.Add(phase.Prepare, h.Name, "programs", Installed(fmt.Sprintf("v1.%d.", b.cluster.Version.Minor), Programs...))
	}
}

// Installed returns a check that the named Kubernetes programs are installed, and that each reports a version that contains
// the given text, such as "v1.37.".
func Installed(version string, names ...string) action.Check {
	arguments := map[string][]string{
		"kubeadm": {"kubeadm", "version", "-o", "short"},
		"kubelet": {"kubelet", "--version"},
		"kubectl": {"kubectl", "version", "--client"},
	}
	var all []action.Program
	for _, n := range names {
		all = append(all, action.Program{Args: arguments[n], Want: version})
	}
	return action.Preinstalled(all...)
}

// fromPackages adds the step that installs the Kubernetes packages and holds them at the cluster's version, in any package
// revision. The step also installs containerd, nft and the CNI plug-ins where they are missing, in any version.
func (b *Builder) fromPackages(h *inventory.Host) {
	versions := map[string]string{}
	for _, name := range Programs {
		versions[name] = b.cluster.Version.String() + "-*"
	}
	if b.in.NoContainerd[h.Name] {
		versions["containerd"] = "*"
	}
	if b.in.NoPlugins[h.Name] && b.in.Inventory.Cluster.CNI.Mode == inventory.CNIRoutes {
		versions["kubernetes-cni"] = "*"
	}
	if b.in.NoNFT[h.Name] {
		versions["nftables"] = "*"
	}
	b.steps.Add(phase.Prepare, h.Name, "packages", action.Verified{
		Action: b.Packages(h, action.Packages{Versions: versions}), Check: Installed(b.cluster.Version.Tag(), Programs...),
	})
}

// Packages adapts p to the package manager and the HTTP proxy of a host.
func (b *Builder) Packages(h *inventory.Host, p action.Packages) phase.Action {
	p.Env = b.in.Inventory.ProxyEnv(h)
	if b.in.RPM[h.Name] {
		return action.RPMs(p)
	}
	return p
}

// repository sets up the package repository of the cluster's minor version, if the inventory asks for it.
func (b *Builder) repository(h *inventory.Host) {
	r := bundle.Repository{Base: b.in.Inventory.Cluster.PackageRepository, Minor: b.cluster.Version.Minor}
	if r.Base == "" {
		return
	}
	rpm := b.in.RPM[h.Name]
	keyFile, source := repositoryFiles(r, rpm)
	if key := b.in.RepositoryKeys[rpm]; key != nil {
		b.steps.Add(phase.Prepare, h.Name, "repository-key", action.File{Path: keyFile, Content: key})
	}
	b.steps.Add(phase.Prepare, h.Name, "repository", source)
}

// repositoryFiles returns the path of a repository's key, and the file that tells dnf or apt about the repository. That
// source file has the name from kubeadm's installation guide, and so replaces a file that was made by hand. A second file
// would be harmful: apt refuses to work if two entries give a repository different keys.
func repositoryFiles(r bundle.Repository, rpm bool) (keyFile string, source action.File) {
	if rpm {
		keyFile = "/etc/pki/rpm-gpg/kubeinit-kubernetes.asc"
		text := "[kubernetes]\nname=Kubernetes\nbaseurl=" + r.URL(rpm) + "\nenabled=1\ngpgcheck=1\ngpgkey=file://" + keyFile +
			"\nexclude=kubelet kubeadm kubectl cri-tools kubernetes-cni\n"
		return keyFile, action.File{Path: "/etc/yum.repos.d/kubernetes.repo", Content: []byte(generated + text)}
	}
	keyFile = "/etc/apt/keyrings/kubeinit-kubernetes.asc"
	text := "deb [signed-by=" + keyFile + "] " + r.URL(rpm) + " /\n"
	return keyFile, action.File{Path: "/etc/apt/sources.list.d/kubernetes.list", Content: []byte(generated + text)}
}

// HasRepository reports whether a host is known to have a repository's source file and a key for that repository.
func HasRepository(ctx context.Context, h host.Host, r bundle.Repository, rpm bool) bool {
	keyFile, source := repositoryFiles(r, rpm)
	key, err := h.Stat(ctx, keyFile)
	if err != nil || key.Size == 0 {
		return false
	}
	text, err := h.ReadFile(ctx, source.Path)
	return err == nil && bytes.Equal(text, source.Content)
}

// generated heads the files that kubeinit writes.
const generated = "# written by kubeinit; changes are overwritten\n"

// Where the files of a bundle are installed on a host.
const (
	kubernetesBin = "/usr/bin" // the unit of the kubelet names it
	RuntimeBin    = "/usr/local/bin"
	pluginBin     = "/opt/cni/bin"
	kubeletUnit   = "/usr/lib/systemd/system/" + bundle.KubeletUnit
	runtimeUnit   = "/usr/local/lib/systemd/system/" + bundle.ContainerdUnit
)

// programDirs and unitDirs are searched for binaries and units that are already installed.
var (
	programDirs = []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"}
	unitDirs    = []string{"/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"}
)

// pathsIn returns the path of name in each of the directories.
func pathsIn(dirs []string, name string) []string {
	var all []string
	for _, d := range dirs {
		all = append(all, d+"/"+name)
	}
	return all
}

// fromBundle adds the steps that install the bundle's Debian packages, CNI plug-ins, binaries and units. An existing
// container runtime is left alone. The step for a file is named after its path in the bundle, with dashes for the slashes.
func (b *Builder) fromBundle(h *inventory.Host) {
	if b.in.Bundle.Kubernetes != b.cluster.Version.Tag() {
		b.fail(fmt.Errorf("the bundle has Kubernetes %s, and the cluster has %s: use kubeinit upgrade to change the version", b.in.Bundle.Kubernetes, b.cluster.Version.Tag()))
		return
	}
	if debs := b.in.Bundle.Of(bundle.Deb); len(debs) > 0 && !b.in.RPM[h.Name] {
		var files []action.Upload
		for _, f := range debs {
			files = append(files, b.Upload(f, action.DebDir+"/"+f.Name()))
		}
		b.steps.Add(phase.Prepare, h.Name, "debs", action.Debs{Files: files})
	}
	for _, f := range b.in.Bundle.Of(bundle.Plugin) {
		b.steps.Add(phase.Prepare, h.Name, strings.ReplaceAll(f.Path, "/", "-"), b.Upload(f, pluginBin+"/"+f.Name()))
	}
	for _, f := range b.in.Bundle.Of(bundle.Binary) {
		if a := b.programAction(h, f); a != nil {
			b.steps.Add(phase.Prepare, h.Name, strings.ReplaceAll(f.Path, "/", "-"), a)
		}
	}
	for _, f := range b.in.Bundle.Of(bundle.Unit) {
		if a := b.unitAction(h, f); a != nil {
			b.steps.Add(phase.Prepare, h.Name, strings.ReplaceAll(f.Path, "/", "-"), a)
		}
	}
}

// Upload returns the action that uploads a file of the bundle.
func (b *Builder) Upload(f bundle.File, to string) action.Upload {
	return action.Upload{
		Path: to, SHA256: f.SHA256, Size: f.Size, Mode: f.Mode,
		Open: func() (io.ReadCloser, error) { return b.in.Bundle.Content(f) },
	}
}

// installsRuntime reports whether a host gets the bundle's containerd if it has no containerd of its own.
func (b *Builder) installsRuntime(h *inventory.Host) bool {
	return b.in.Bundle.Containerd != "" && b.in.Inventory.ContainerdMode(h) != inventory.ContainerdExisting
}

// programAction returns the action that installs a binary of the bundle, or nil if the host must not get that binary.
// The Kubernetes binaries are always installed. Any other binary is installed only if the host does not have it elsewhere.
func (b *Builder) programAction(h *inventory.Host, f bundle.File) phase.Action {
	name := f.Name()
	switch name {
	case "kubeadm", "kubectl", "kubelet":
		return action.Verified{Action: b.Upload(f, path.Join(kubernetesBin, name)), Check: Installed(b.cluster.Version.Tag(), name)}
	case "containerd", "containerd-shim-runc-v2", "ctr", "runc":
		if !b.installsRuntime(h) {
			return nil
		}
	}
	// A Fallback uploads the file only if the host has no file at that path or at any path in Elsewhere.
	a := action.Fallback{Upload: b.Upload(f, path.Join(RuntimeBin, name)), Elsewhere: pathsIn(programDirs, name)}
	if name == "containerd" {
		a.DataDirs = action.ContainerdDirs
	}
	return a
}

// unitAction returns the action that installs a unit file of the bundle, unless the host has that file elsewhere. It returns
// nil if the host must not get the file.
func (b *Builder) unitAction(h *inventory.Host, f bundle.File) phase.Action {
	switch f.Name() {
	case bundle.KubeletUnit:
		return action.Fallback{Upload: b.Upload(f, kubeletUnit), Elsewhere: pathsIn(unitDirs, bundle.KubeletUnit), Unit: bundle.KubeletUnit}
	case bundle.DropIn:
		name := bundle.KubeletUnit + ".d/" + bundle.DropIn
		return action.Fallback{Upload: b.Upload(f, kubeletUnit+".d/"+bundle.DropIn), Elsewhere: pathsIn(unitDirs, name), Unit: bundle.KubeletUnit}
	case bundle.ContainerdUnit:
		if b.installsRuntime(h) {
			// The unit starts the bundle's containerd, so a host that has another containerd does not get the unit.
			existing := append(pathsIn(unitDirs, bundle.ContainerdUnit), "/usr/sbin/containerd", "/usr/bin/containerd")
			return action.Fallback{Upload: b.Upload(f, runtimeUnit), Elsewhere: existing, Unit: bundle.ContainerdUnit}
		}
	}
	return nil
}

// images adds the steps that import the images of the bundle. The caller must add the steps that start containerd first.
func (b *Builder) images(h *inventory.Host) {
	if b.in.Inventory.Cluster.Source != inventory.SourceBundle || b.in.BundleMissing {
		return
	}
	for _, f := range b.in.Bundle.Of(bundle.Image) {
		b.steps.Add(phase.Prepare, h.Name, strings.ReplaceAll(f.Path, "/", "-"), action.Images{
			Name: f.Name(), SHA256: f.SHA256, Size: f.Size, Refs: f.Images,
			Open: func() (io.ReadCloser, error) { return b.in.Bundle.Content(f) },
		})
	}
}
