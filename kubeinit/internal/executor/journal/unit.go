package journal

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// StartVerb is a verb of systemctl that can start a unit.
type StartVerb string

// The verbs that can start a unit.
const (
	Start           StartVerb = "start"
	Restart         StartVerb = "restart"
	ReloadOrRestart StartVerb = "reload-or-restart"
)

// StartUnit starts a unit, however often the unit was started before. log receives the output of systemctl, and may be nil.
//
// By default, systemd refuses the sixth start of a unit within ten seconds, also if systemctl asks for that start
// (StartLimitBurst in systemd.unit(5)). A rollback starts a unit once for each change in the journal, and reaches that
// limit on a fast host. StartUnit therefore resets the unit's counter first, with "systemctl reset-failed".
func StartUnit(ctx context.Context, h host.Host, log func(string), verb StartVerb, unit string) error {
	if err := ifLoaded(ctx, h, "reset-failed", unit); err != nil {
		return err
	}
	_, err := h.Run(ctx, host.Command{Args: []string{"systemctl", string(verb), "--", unit}, Output: log})
	return err
}

// ifLoaded runs a verb of systemctl that only a loaded unit needs.
func ifLoaded(ctx context.Context, h host.Host, verb, unit string) error {
	err := run(ctx, h, "systemctl", verb, "--", unit)
	if _, exited := errors.AsType[*host.ExitError](err); exited { // systemd has not loaded the unit
		return nil
	}
	return err
}

// StopCommand returns the command with which a rollback stops a unit that kubeinit has started. A target stops alone, because
// units of the host may have come to require it.
func StopCommand(unit string) []string {
	if strings.HasSuffix(unit, ".target") {
		return []string{"systemctl", "stop", "--job-mode=ignore-dependencies", "--", unit}
	}
	return []string{"systemctl", "stop", "--", unit}
}

// stopUnit stops a unit whose files are about to be restored, and disables the unit unless it was enabled before.
func stopUnit(ctx context.Context, h host.Host, b Before) error {
	enabled, active, err := UnitState(ctx, h, b.Name)
	if err != nil {
		return err
	}
	var errs []error
	if active {
		errs = append(errs, run(ctx, h, StopCommand(b.Name)...))
	}
	if enabled == "enabled" && b.Enabled != "enabled" {
		errs = append(errs, run(ctx, h, "systemctl", "disable", "--", b.Name))
	}
	return errors.Join(errs...)
}

// restoreUnit enables or disables a unit, and starts or stops it, as b recorded. The unit's files are already restored.
func restoreUnit(ctx context.Context, h host.Host, b Before) error {
	if err := run(ctx, h, "systemctl", "daemon-reload"); err != nil {
		return err
	}
	enabled, active, err := UnitState(ctx, h, b.Name)
	if err != nil {
		return err
	}
	var errs []error
	if b.Enabled == "enabled" && enabled != "enabled" {
		errs = append(errs, run(ctx, h, "systemctl", "enable", "--", b.Name))
	}
	if b.Enabled != "enabled" && enabled == "enabled" {
		errs = append(errs, run(ctx, h, "systemctl", "disable", "--", b.Name))
	}
	switch {
	case b.Active && !active:
		errs = append(errs, StartUnit(ctx, h, nil, Start, b.Name))
	case !b.Active && active:
		errs = append(errs, run(ctx, h, StopCommand(b.Name)...))
	}
	if !b.Active {
		errs = append(errs, forgetFailure(ctx, h, b.Name))
	}
	return errors.Join(errs...)
}

// forgetFailure clears the failure of a stopped unit, which would outlast the unit's file and keep the host "degraded".
// Of a timer, it is the service that fails. The stop of the timer only begins the stop of that service.
func forgetFailure(ctx context.Context, h host.Host, unit string) error {
	name, isTimer := strings.CutSuffix(unit, ".timer")
	if !isTimer {
		return ifLoaded(ctx, h, "reset-failed", unit)
	}
	return errors.Join(ifLoaded(ctx, h, "stop", name+".service"), ifLoaded(ctx, h, "reset-failed", name+".service"))
}

// UnitState returns a unit's state as systemctl is-enabled prints it, or "not-found", and whether the unit is active
// or starting.
func UnitState(ctx context.Context, h host.Host, unit string) (enabled string, active bool, err error) {
	out, err := h.Run(ctx, host.Command{Args: []string{"systemctl", "show", "--property=LoadState,UnitFileState,ActiveState", "--", unit}})
	if err != nil {
		return "", false, err
	}
	// The LoadState not-found or masked takes precedence over the UnitFileState, in whichever order the lines come.
	enabled = "disabled"
	for line := range strings.Lines(out.Stdout) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		switch {
		case key == "LoadState" && (value == "not-found" || value == "masked"):
			enabled = value
		case key == "UnitFileState" && value != "" && enabled == "disabled":
			enabled = value
		case key == "ActiveState":
			active = slices.Contains([]string{"active", "activating", "reloading", "refreshing"}, value)
		}
	}
	return enabled, active, nil
}
