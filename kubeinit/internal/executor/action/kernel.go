package action

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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

// raised returns the Sysctl that puts the minimums into effect, and the changes to the live values. For each parameter,
// the Sysctl has the larger of the minimum and the live value, so that its file lowers no value at the next boot.
// raised omits a parameter that the kernel lacks, or that is too low and read-only.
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
