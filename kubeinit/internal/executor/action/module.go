package action

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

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

// state reports whether the module is loaded, and whether modprobe knows the module. The module counts as loaded if
// it is in /sys/module, if FeaturePath exists, or if a dry run of modprobe has nothing to insert.
// state fails if the module is neither loaded nor known.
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
	if !known { // modprobe could not load the module at boot, so the host gets no file for that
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
