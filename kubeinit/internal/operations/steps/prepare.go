package steps

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// prepare adds the steps of phase.Prepare for a node: the kernel settings, the programs and the images that a kubelet needs.
func (b *Builder) prepare(h *inventory.Host) {
	if !h.IsNode() {
		return
	}
	add := func(name string, a phase.Action) { b.steps.Add(phase.Prepare, h.Name, name, a) }
	add("overlay", action.Module{Name: "overlay", FeaturePath: "/sys/module/overlay", Stays: true})
	add("br_netfilter", action.Module{Name: "br_netfilter", FeaturePath: "/proc/sys/net/bridge", Stays: true})
	// With IPv6 forwarding, the kernel ignores router advertisements by default, and the host would lose their routes. The
	// step that makes the kernel accept them must therefore run before forwarding is switched on.
	var beforeForwarding []string
	usesIPv6 := h.NodeIP.Is6() || h.SecondIP.Is6()
	if values := b.in.AcceptRA[h.Name]; usesIPv6 && len(values) > 0 {
		id := b.steps.Add(phase.Prepare, h.Name, "advertisements", action.Sysctl{Name: "advertisements", Values: values})
		beforeForwarding = append(beforeForwarding, id)
	}
	sysctl := action.Sysctl{Name: "kubernetes", Values: forwarding(h.NodeIP, h.SecondIP)}
	b.steps.Add(phase.Prepare, h.Name, "sysctl", sysctl, beforeForwarding...)
	add("inotify", action.SysctlMinimum{Name: "inotify", Values: inotifyLimits})
	b.packages(h)
	b.filter(h)
	b.preparePolicies(h)
	b.containerd(h)
	b.images(h)
	b.agentImage(h)
	add("kubelet", action.Unit{Name: "kubelet.service", Enabled: action.Yes})
}

// inotifyLimits count for each user (inotify(7)), so the kubelet, containerd's shims and all containers that run as root share
// them. The kernel's default of 128 instances is about one for each of a node's 110 pods. The number of watches is from the
// known issues of the kind project, "Pod errors due to too many open files".
var inotifyLimits = map[string]int{"fs.inotify.max_user_instances": 8192, "fs.inotify.max_user_watches": 524288}

// forwarding returns the kernel parameters that pods need for the address families of addrs. It ignores invalid addresses.
func forwarding(addrs ...netip.Addr) map[string]string {
	values := map[string]string{}
	for _, a := range addrs {
		switch {
		case a.Is6():
			values["net.ipv6.conf.all.forwarding"] = "1"
			values["net.bridge.bridge-nf-call-ip6tables"] = "1"
		case a.Is4():
			values["net.ipv4.ip_forward"] = "1"
			values["net.bridge.bridge-nf-call-iptables"] = "1"
		}
	}
	return values
}

// proxyDropIn gives containerd the HTTP proxy of its site.
const proxyDropIn = "/etc/systemd/system/containerd.service.d/kubeinit-proxy.conf"

// containerd adds the steps that configure and start containerd. With inventory.ContainerdExisting, the host keeps its own
// configuration file.
func (b *Builder) containerd(h *inventory.Host) {
	unit := action.Unit{Name: "containerd.service", Enabled: action.Yes, Active: action.Yes}
	version := b.in.Containerd[h.Name]
	if err := containerd.Supported(b.cluster.Version.Minor, version); err != nil {
		b.fail(fmt.Errorf("%s: %w", h.Name, err))
		return
	}
	if b.in.Inventory.ContainerdMode(h) != inventory.ContainerdExisting {
		existing := b.in.ContainerdFiles[h.Name]
		text, err := containerd.Render(containerd.Config{
			Version:   version,
			Sandbox:   kubeadm.PauseImage(b.cluster.Version, b.cluster.ImageRepository),
			ExtraTOML: b.in.Inventory.Cluster.Containerd.ExtraTOML,
			Existing:  existing.Content,
			Record:    existing.Record,
		})
		if err != nil {
			b.fail(fmt.Errorf("%s: %w", h.Name, err))
			return
		}
		file := action.File{Path: containerd.File, Content: text, Mode: existing.Mode, Unit: unit.Name}
		b.steps.Add(phase.Prepare, h.Name, "containerd.toml", file)
		unit.Files = []action.File{file}
		b.recordExtraKeys(h)
		b.steps.Add(phase.Prepare, h.Name, "containerd-imports", checkImports(text))
	}
	if env := b.in.Inventory.ProxyEnv(h); env != nil {
		file := action.File{Path: proxyDropIn, Content: []byte(generated + "[Service]\nEnvironment=" + strings.Join(env, " ") + "\n"), Unit: unit.Name}
		b.steps.Add(phase.Prepare, h.Name, "containerd-proxy", file)
		unit.Files = append(unit.Files, file)
	} else {
		b.steps.Add(phase.Prepare, h.Name, "containerd-proxy", action.Absent{Path: proxyDropIn})
	}
	// containerd creates these directories when it serves a kubelet. With steps of their own, the journal records the
	// directories for the rollback.
	for _, d := range []string{"/opt/containerd", "/opt/containerd/bin", "/opt/containerd/lib"} {
		b.steps.Add(phase.Prepare, h.Name, strings.ReplaceAll(d[1:], "/", "-"), action.Directory{Path: d, Mode: 0o711})
	}
	b.steps.Add(phase.Prepare, h.Name, "containerd", unit)
}

// dumpWithInput prints containerd's configuration as if the file $0 had the content of the standard input. It needs a mount
// namespace of its own. A copy at another path would not do, because imports may be relative, or may match the file itself.
const dumpWithInput = `mount -n -t tmpfs -o mode=700 tmpfs /tmp && cat >/tmp/new && mount -n --bind /tmp/new "$0" && umount -n /tmp &&
exec containerd config dump`

// checkImports returns a check that no imported file cancels the settings of config.toml, whose new content is text. A plan
// runs the check before that content is written.
func checkImports(text []byte) phase.Action {
	return action.Check{Name: "imports of containerd", Test: func(ctx context.Context, h host.Host) error {
		dump := host.Command{Args: []string{"containerd", "config", "dump"}}
		if present, _ := h.ReadFile(ctx, containerd.File); !bytes.Equal(present, text) { // the file's own step reports an error
			dump = host.Command{Args: []string{"unshare", "--mount", "sh", "-c", dumpWithInput, containerd.File}, Stdin: bytes.NewReader(text)}
		}
		out, err := h.Run(ctx, dump)
		if _, ran := errors.AsType[*host.ExitError](err); ran { // containerd is not installed yet, or the unit's step reports why
			return nil
		}
		if lost := containerd.CheckEffective(text, []byte(out.Stdout)); lost != nil {
			return cli.Hint(fmt.Errorf("%s: %w", h.Name(), lost), "move the keys of the files that "+containerd.File+
				" imports into that file, and delete the imported files; containerd config dump shows the result")
		}
		return err
	}}
}

// recordExtraKeys adds the step for containerd.RecordFile, which exists only while the inventory has extraToml.
func (b *Builder) recordExtraKeys(h *inventory.Host) {
	record, err := containerd.Record(b.in.Inventory.Cluster.Containerd.ExtraTOML)
	b.fail(err)
	const name = "containerd-keys"
	if len(record) > 0 {
		b.steps.Add(phase.Prepare, h.Name, name, action.File{Path: containerd.RecordFile, Content: record})
	} else if len(b.in.ContainerdFiles[h.Name].Record) > 0 {
		b.steps.Add(phase.Prepare, h.Name, name, action.Absent{Path: containerd.RecordFile})
	}
}

// ContainerdFile is a node's present config.toml.
type ContainerdFile struct {
	Content []byte
	Mode    fs.FileMode // must stay, because the file may have the passwords of registries
	Record  []byte      // the content of containerd.RecordFile
}

// FindContainerdFiles reads Input.ContainerdFiles from the connected nodes.
func FindContainerdFiles(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (map[string]ContainerdFile, error) {
	files := map[string]ContainerdFile{}
	for _, node := range inv.Nodes() {
		h := hosts[node.Name]
		if h == nil {
			continue
		}
		text, err := h.ReadFile(ctx, containerd.File)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		info, statErr := h.Stat(ctx, containerd.File)
		record, recordErr := h.ReadFile(ctx, containerd.RecordFile)
		if errors.Is(recordErr, fs.ErrNotExist) {
			recordErr = nil
		}
		if err := errors.Join(err, statErr, recordErr); err != nil {
			return nil, err
		}
		files[node.Name] = ContainerdFile{Content: text, Mode: info.Mode.Perm() & 0o644, Record: record} // a symbolic link has all bits
	}
	return files, nil
}
