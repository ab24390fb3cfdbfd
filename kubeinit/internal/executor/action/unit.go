package action

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io/fs"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Unit is a systemd unit with the files that it depends on. Each file also has an earlier step of its own, a File whose
// field Unit names this unit. That step shows the file's diff in the plan.
//
// The unit's stamp is a file on the host with the digest of the inputs with which the unit was last started. kubeinit
// removes the stamp before any change. The unit is therefore restarted exactly when necessary, even if kubeinit is
// killed between the change and the restart. A unit that kubeinit has never handled is restarted once.
type Unit struct {
	// Name is the unit's name with its suffix: "containerd.service".
	Name string
	// Files are the unit file, drop-ins and configuration, as far as kubeinit
	// writes them. The unit is restarted when one of them changes.
	Files []File
	// Version identifies other inputs of the unit, such as the digest of its program. The unit is restarted when
	// Version changes.
	Version string
	// Reloads says that the running unit can reload changed files. The unit is then reloaded instead of restarted.
	Reloads bool
	// Target is a target that the unit pulls in. A rollback stops the target if it was inactive before.
	Target string
	// Enabled says whether the unit starts at boot, and Active says whether it runs now.
	Enabled, Active Setting
}

// Setting is the desired value of a unit's property. The zero value leaves the property unchanged.
type Setting string

// The settings.
const (
	Leave Setting = ""
	Yes   Setting = "yes"
	No    Setting = "no"
)

// stampDir holds, for each unit, the digest of the inputs with which the unit was last started.
const stampDir = journal.Dir + "/units"

// String names the unit.
func (u Unit) String() string { return "unit " + u.Name }

// stampPath returns the path of the unit's stamp.
func (u Unit) stampPath() string { return stampDir + "/" + u.Name }

// removeStamp removes a unit's stamp, so that the unit's step restarts the unit.
func removeStamp(ctx context.Context, h host.Host, intent *journal.Intent, unit string) error {
	stamp := Unit{Name: unit}.stampPath()
	if _, err := h.Stat(ctx, stamp); errors.Is(err, fs.ErrNotExist) {
		return nil // kubeinit has not started it yet
	}
	if err := intent.KeepFile(ctx, stamp); err != nil {
		return err
	}
	return h.Remove(ctx, stamp)
}

// digest hashes all inputs of the unit.
func (u Unit) digest() string {
	sum := sha256.New()
	hashField(sum, u.Version)
	for _, f := range u.Files {
		hashField(sum, f.Path)
		hashField(sum, string(f.Content))
	}
	return hex.EncodeToString(sum.Sum(nil)) + "\n"
}

// hashField adds s to the hash with its length, so that the boundaries between fields are unambiguous.
func hashField(sum hash.Hash, s string) {
	fmt.Fprintf(sum, "%d:", len(s)) // writing to a hash never fails
	sum.Write([]byte(s))
}

// wanted describes the desired state of the unit.
func (u Unit) wanted() string {
	var words []string
	switch u.Enabled {
	case Yes:
		words = append(words, "enabled")
	case No:
		words = append(words, "disabled")
	}
	switch u.Active {
	case Yes:
		words = append(words, "running with these settings")
	case No:
		words = append(words, "stopped")
	}
	return strings.Join(words, ", ")
}

// Observe compares the files, the settings and the unit's stamp.
func (u Unit) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	differs, err := u.filesDiffer(ctx, h)
	if err != nil {
		return nil, err
	}
	stamp, err := h.ReadFile(ctx, u.stampPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	enabled, active, err := journal.UnitState(ctx, h, u.Name)
	if err != nil {
		return nil, err
	}
	if enabled == "masked" && (u.Enabled == Yes || u.Active == Yes) {
		return nil, cli.Hint(fmt.Errorf("%s: unit %s is masked", h.Name(), u.Name), "systemctl unmask "+u.Name+" on "+h.Name())
	}
	// A unit without a stamp needs a change, whatever its state. The unit may not be installed yet, and its
	// installation may start it.
	stampIsCurrent := string(stamp) == u.digest()
	if differs || !stampIsCurrent || !u.enabledMatches(enabled) || !u.activeMatches(active) {
		return []phase.Change{{What: u.String(), To: u.wanted()}}, nil
	}
	return nil, nil
}

func (u Unit) filesDiffer(ctx context.Context, h host.Host) (bool, error) {
	for _, f := range u.Files {
		if changes, err := f.Observe(ctx, h); err != nil || len(changes) > 0 {
			return true, err
		}
	}
	return false, nil
}

// enabledMatches reports whether the state from systemctl matches u.Enabled. Static and similar units cannot be
// enabled, and need not be.
func (u Unit) enabledMatches(state string) bool {
	switch u.Enabled {
	case Yes:
		return slices.Contains([]string{"enabled", "static", "alias", "generated", "linked"}, state)
	case No:
		return state != "enabled"
	}
	return true
}

// activeMatches reports whether the state from systemctl matches u.Active.
func (u Unit) activeMatches(active bool) bool {
	if u.Active == Leave {
		return true
	}
	wantActive := u.Active == Yes
	return active == wantActive
}

// Apply writes the files and brings the unit into its state.
func (u Unit) Apply(ctx context.Context, h host.Host, log func(string)) error {
	enabled, active, err := journal.UnitState(ctx, h, u.Name)
	if err != nil {
		return err
	}
	if err := u.keep(ctx, h, enabled, active); err != nil {
		return err
	}
	if err := h.Remove(ctx, u.stampPath()); err != nil {
		return err
	}
	if err := u.writeFiles(ctx, h); err != nil {
		return err
	}
	if err := u.applyState(ctx, h, log, enabled, active); err != nil {
		u.showLog(ctx, h, log)
		return err
	}
	return h.WriteFile(ctx, u.stampPath(), []byte(u.digest()), 0o600)
}

// keep saves the unit's state and files in the journal. A rollback restores the entries in reverse order: it stops the
// unit (TypeStop), restores the stamp and the files, and then restores the unit's state (TypeUnit).
func (u Unit) keep(ctx context.Context, h host.Host, enabled string, active bool) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if err := u.keepTarget(ctx, h, intent); err != nil {
		return err
	}
	if err := intent.Keep(ctx, journal.Before{Type: journal.TypeUnit, Name: u.Name, Enabled: enabled, Active: active}); err != nil {
		return err
	}
	for _, f := range u.Files {
		if err := intent.KeepFile(ctx, f.Path); err != nil {
			return err
		}
	}
	if err := intent.KeepFile(ctx, u.stampPath()); err != nil {
		return err
	}
	return intent.Keep(ctx, journal.Before{Type: journal.TypeStop, Name: u.Name, Enabled: enabled, Active: active})
}

// keepTarget saves the state of an inactive Target. An active one is not saved, because systemctl cannot start a passive target.
func (u Unit) keepTarget(ctx context.Context, h host.Host, intent *journal.Intent) error {
	if u.Target == "" {
		return nil
	}
	enabled, active, err := journal.UnitState(ctx, h, u.Target)
	if err != nil || active {
		return err
	}
	return intent.Keep(ctx, journal.Before{Type: journal.TypeUnit, Name: u.Target, Enabled: enabled})
}

// writeFiles writes each file of the unit that differs from the file on the host.
func (u Unit) writeFiles(ctx context.Context, h host.Host) error {
	for _, f := range u.Files {
		changes, err := f.Observe(ctx, h)
		if err != nil {
			return err
		}
		if len(changes) == 0 {
			continue
		}
		if err := f.write(ctx, h); err != nil {
			return err
		}
	}
	return nil
}

// applyState runs the systemctl commands that take the unit from its current state, enabled and active, to the wanted
// state. A unit that runs and must keep running is restarted or reloaded.
func (u Unit) applyState(ctx context.Context, h host.Host, log func(string), enabled string, active bool) error {
	if err := run(ctx, h, log, "systemctl", "daemon-reload"); err != nil {
		return err
	}
	if !u.enabledMatches(enabled) {
		verb := map[Setting]string{Yes: "enable", No: "disable"}[u.Enabled]
		if err := run(ctx, h, log, "systemctl", verb, "--", u.Name); err != nil {
			return err
		}
	}
	switch {
	case u.Active == Yes && active && u.Reloads:
		return journal.StartUnit(ctx, h, log, journal.ReloadOrRestart, u.Name)
	case u.Active == Yes && active:
		return journal.StartUnit(ctx, h, log, journal.Restart, u.Name)
	case u.Active == Yes:
		return journal.StartUnit(ctx, h, log, journal.Start, u.Name)
	case u.Active == No && active:
		return run(ctx, h, log, "systemctl", "stop", "--", u.Name)
	}
	return nil
}

// showLog shows the end of the unit's log. It ignores its own errors, because the caller reports the unit's failure.
func (u Unit) showLog(ctx context.Context, h host.Host, log func(string)) {
	_ = run(ctx, h, log, "journalctl", "--no-pager", "--quiet", "--output=cat", "--lines=15", "--unit="+u.Name)
}

// Verify inspects the host again.
func (u Unit) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, u) }

// Undo restores the files, whether the unit is enabled and whether it runs.
func (u Unit) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
