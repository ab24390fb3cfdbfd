package action

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// generatedHeader begins every generated file whose format allows comments.
const generatedHeader = "# written by kubeinit; changes are overwritten\n"

// Sysctl sets kernel parameters, both in the running kernel and for the next boot.
type Sysctl struct {
	// Name names the file /etc/sysctl.d/zz-kubeinit-NAME.conf, which is read after the files of the distributions.
	Name   string
	Values map[string]string

	prefix string // if not empty, replaces "zz" in the file's name
}

func (s Sysctl) file() File {
	var text strings.Builder
	text.WriteString(generatedHeader)
	for _, key := range slices.Sorted(maps.Keys(s.Values)) {
		text.WriteString(key + " = " + s.Values[key] + "\n")
	}
	return File{Path: "/etc/sysctl.d/" + cmp.Or(s.prefix, "zz") + "-kubeinit-" + s.Name + ".conf", Content: []byte(text.String())}
}

// String names the file.
func (s Sysctl) String() string { return "kernel parameters " + s.Name }

// Observe compares the file, and compares the live values only if the file is correct. Before the file is written, the
// live values may depend on a module that an earlier step loads, so the file's change stands for all parameters.
func (s Sysctl) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	changes, err := s.file().Observe(ctx, h)
	if err != nil || len(changes) > 0 {
		return changes, err
	}
	live, err := s.liveValues(ctx, h)
	if err != nil {
		return nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(s.Values)) {
		if live[key] != normaliseSpace(s.Values[key]) {
			changes = append(changes, phase.Change{What: "kernel parameter " + key, From: live[key], To: s.Values[key]})
		}
	}
	return changes, nil
}

// liveValues reads the parameters from the running kernel. It omits the parameters that the kernel lacks.
func (s Sysctl) liveValues(ctx context.Context, h host.Host) (map[string]string, error) {
	args := append([]string{"sysctl", "-e", "--"}, slices.Sorted(maps.Keys(s.Values))...)
	out, err := h.Run(ctx, host.Command{Args: args})
	if err != nil {
		return nil, err
	}
	values := map[string]string{}
	for line := range strings.Lines(out.Stdout) {
		if key, value, ok := strings.Cut(line, "="); ok {
			values[strings.TrimSpace(key)] = normaliseSpace(value)
		}
	}
	return values, nil
}

// normaliseSpace separates the numbers of a value by single spaces, so that values can be compared.
func normaliseSpace(s string) string { return strings.Join(strings.Fields(s), " ") }

// Apply writes the file and sets the live values.
func (s Sysctl) Apply(ctx context.Context, h host.Host, log func(string)) error {
	live, err := s.liveValues(ctx, h)
	if err != nil {
		return err
	}
	var set [][]string
	var before []journal.Before
	for _, key := range slices.Sorted(maps.Keys(s.Values)) {
		old, found := live[key]
		if !found {
			return cli.Hint(fmt.Errorf("%s: the kernel has no parameter %s", h.Name(), key), "load the module it belongs to")
		}
		if old == normaliseSpace(s.Values[key]) {
			continue
		}
		before = append(before, journal.Before{
			Type: journal.TypeCommand, Name: "kernel parameter", Mark: key, Commands: [][]string{{"sysctl", "-e", "-q", "-w", "--", key + "=" + old}},
		})
		set = append(set, []string{"sysctl", "-q", "-w", "--", key + "=" + s.Values[key]})
	}
	if err := keep(ctx, before...); err != nil {
		return err
	}
	if err := s.file().Apply(ctx, h, log); err != nil {
		return err
	}
	for _, args := range set {
		if err := run(ctx, h, log, args...); err != nil {
			return err
		}
	}
	return nil
}

// Verify inspects the host again.
func (s Sysctl) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, s) }

// Undo restores the file and the live values.
func (s Sysctl) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// SysctlMinimum raises numeric kernel parameters, both in the running kernel and for the next boot. It lowers no value.
// It skips a parameter that the host cannot set, as in a container, where the limits belong to the container's host.
type SysctlMinimum struct {
	// Name names the file /etc/sysctl.d/10-kubeinit-NAME.conf, which is read before the files of administrators.
	Name   string
	Values map[string]int
}

// String names the file.
func (s SysctlMinimum) String() string { return "kernel parameters " + s.Name }

// Observe returns the parameters that are too low.
func (s SysctlMinimum) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	_, changes, err := s.raised(ctx, h)
	return changes, err
}

// raised returns a Sysctl with the larger of the minimum and the live value for each parameter, and the changes that
// raise the live values. It omits a parameter that the kernel lacks, or that is too low and read-only.
func (s SysctlMinimum) raised(ctx context.Context, h host.Host) (Sysctl, []phase.Change, error) {
	wanted := Sysctl{Name: s.Name, Values: map[string]string{}, prefix: "10"}
	for key, least := range s.Values {
		wanted.Values[key] = strconv.Itoa(least)
	}
	live, err := wanted.liveValues(ctx, h)
	if err != nil {
		return wanted, nil, err
	}
	var changes []phase.Change
	for _, key := range slices.Sorted(maps.Keys(s.Values)) {
		value, err := strconv.Atoi(live[key])
		if err != nil { // the kernel lacks the parameter
			delete(wanted.Values, key)
			continue
		}
		if value >= s.Values[key] {
			wanted.Values[key] = live[key]
			continue
		}
		_, err = h.Run(ctx, host.Command{Args: []string{"test", "-w", "/proc/sys/" + strings.ReplaceAll(key, ".", "/")}})
		if _, readOnly := errors.AsType[*host.ExitError](err); readOnly {
			delete(wanted.Values, key)
			continue
		}
		if err != nil {
			return wanted, nil, err
		}
		changes = append(changes, phase.Change{What: "kernel parameter " + key, From: live[key], To: wanted.Values[key]})
	}
	return wanted, changes, nil
}

// Apply writes the file and sets the live values.
func (s SysctlMinimum) Apply(ctx context.Context, h host.Host, log func(string)) error {
	wanted, _, err := s.raised(ctx, h)
	if err != nil {
		return err
	}
	return wanted.Apply(ctx, h, log)
}

// Verify inspects the host again.
func (s SysctlMinimum) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, s) }

// Undo restores the file and the live values.
func (s SysctlMinimum) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// Module loads a kernel module, both in the running kernel and at each boot. A built-in module counts as loaded.
type Module struct {
	Name string
	// FeaturePath is an optional path that exists if the kernel provides the module's feature, such as /proc/sys/net/bridge.
	// It lets the action succeed on hosts that have no module files.
	FeaturePath string
	// Stays keeps the module loaded after a rollback, for hosts that share a kernel.
	Stays bool
}

// String names the module.
func (m Module) String() string { return "kernel module " + m.Name }

// file returns the file that makes systemd load the module at boot.
func (m Module) file() File {
	return File{Path: "/etc/modules-load.d/kubeinit-" + m.Name + ".conf", Content: []byte(generatedHeader + m.Name + "\n")}
}

// state reports whether the module is loaded, and whether modprobe knows the module.
func (m Module) state(ctx context.Context, h host.Host) (loaded, known bool, err error) {
	for _, sign := range []string{"/sys/module/" + strings.ReplaceAll(m.Name, "-", "_"), m.FeaturePath} {
		if sign == "" {
			continue
		}
		_, err := h.Stat(ctx, sign)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return false, false, err
		}
		loaded = loaded || err == nil
	}
	out, err := h.Run(ctx, host.Command{Args: []string{"modprobe", "-n", "-v", "--", m.Name}})
	if _, failed := errors.AsType[*host.ExitError](err); failed && loaded {
		return true, false, nil // the kernel has the feature, but the host has no module file
	}
	if err != nil {
		return false, false, cli.Hint(fmt.Errorf("%s: the kernel has no module %s: %w", h.Name(), m.Name, err),
			"install the modules of the running kernel on "+h.Name()+" (Debian: linux-image, Ubuntu: linux-modules-extra), or reboot into the newest one")
	}
	// A built-in module without parameters is not listed anywhere, but modprobe would run no insmod for it.
	needsLoading := strings.Contains(out.Stdout, "insmod")
	return loaded || !needsLoading, true, nil
}

// Observe checks that the module is loaded, and that it will be loaded at boot.
func (m Module) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	loaded, known, err := m.state(ctx, h)
	if err != nil {
		return nil, err
	}
	var changes []phase.Change
	if !loaded {
		changes = append(changes, phase.Change{What: m.String(), To: "loaded"})
	}
	if !known {
		return changes, nil
	}
	file, err := m.file().Observe(ctx, h)
	return append(changes, file...), err
}

// Apply loads the module, and writes the file that loads the module at boot.
func (m Module) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	loaded, known, err := m.state(ctx, h)
	if err != nil {
		return err
	}
	if known {
		if err := m.file().Apply(ctx, h, log); err != nil {
			return err
		}
	}
	if loaded {
		return nil
	}
	if !m.Stays {
		// The rollback tolerates a module that is in use and stays loaded.
		err := intent.Keep(ctx, journal.Before{
			Type: journal.TypeCommand, Name: m.String(), Commands: [][]string{{"modprobe", "-q", "-r", "--", m.Name}}, Tolerant: true,
		})
		if err != nil {
			return err
		}
	}
	return run(ctx, h, log, "modprobe", "--", m.Name)
}

// Verify inspects the host again.
func (m Module) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, m) }

// Undo unloads the module, unless it was loaded before or is in use.
func (m Module) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
