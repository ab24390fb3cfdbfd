package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// UnitDir is the directory for the files of RunUnit. It is in memory, so a reboot erases all results of units.
const UnitDir = "/run/kubeinit"

// ErrUnitBusy is the cause if a unit of that name runs another command.
var ErrUnitBusy = errors.New("it runs another command")

// RunUnit runs a long command as the transient systemd unit kubeinit-<unit>, and waits for its end. Output.Stdout has
// both outputs of the command.
//
// A unit outlives the connection and kubeinit itself. If the unit already runs the same command, with the same arguments
// and environment, RunUnit waits for that run. If the command succeeded while kubeinit was disconnected, RunUnit returns
// the output of that run. If the command failed while kubeinit was disconnected, RunUnit runs it again.
//
// If ctx ends, RunUnit returns and the unit keeps running; StopUnit ends it. RunUnit reconnects a few times if the
// connection breaks. c.Stdin is passed in a file of mode 0600, which the unit removes when it begins.
func RunUnit(ctx context.Context, h Host, unit string, c Command) (Output, error) {
	if !unitForm.MatchString(unit) {
		return Output{}, fmt.Errorf("%s: unit %q: want letters, digits, \"-\", \"_\" and \".\"", h.Name(), unit)
	}
	if err := c.Validate(); err != nil {
		return Output{}, fmt.Errorf("%s: %w", h.Name(), err)
	}
	if r, ok := h.(unitRunner); ok {
		return r.RunUnit(ctx, unit, c)
	}
	u := &unitRun{host: h, name: unit, dir: UnitDir, command: c, pause: time.Second}
	return u.run(ctx)
}

// unitRunner is a host that runs units without systemd, such as a simulated host in tests.
type unitRunner interface {
	RunUnit(ctx context.Context, unit string, c Command) (Output, error)
}

// unitStopper is a host that stops units without systemd.
type unitStopper interface {
	StopUnit(ctx context.Context, unit string) error
}

// StopUnit ends a unit and all its processes, and removes its files. A missing unit is not an error.
func StopUnit(ctx context.Context, h Host, unit string) error {
	if !unitForm.MatchString(unit) {
		return fmt.Errorf("%s: unit %q: want letters, digits, \"-\", \"_\" and \".\"", h.Name(), unit)
	}
	if s, ok := h.(unitStopper); ok {
		return s.StopUnit(ctx, unit)
	}
	u := &unitRun{host: h, name: unit, dir: UnitDir}
	return u.stop(ctx)
}

var unitForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,99}$`)

// unitRun is one call of RunUnit or StopUnit. It holds no session open while the unit runs, but polls the unit. All state
// is in these files in dir, so a later call can pick up a unit that an earlier call has started:
//
//	NAME.sh      the script that the unit runs
//	NAME.in      the command's standard input
//	NAME.out     both outputs of the command
//	NAME.status  the exit status, once the command has ended
type unitRun struct {
	host    Host
	name    string
	dir     string
	command Command
	pause   time.Duration // between two polls
}

func (u *unitRun) file(ext string) string { return path.Join(u.dir, u.name+"."+ext) }

// program returns the shell script that the unit runs. The command is part of the script, because systemd would expand
// "$" in arguments. The script writes the exit status last, and atomically.
func (u *unitRun) program() string {
	var b strings.Builder
	b.WriteString("# written by kubeinit; changes are overwritten\n")
	fmt.Fprintf(&b, "exec >>%s 2>&1 </dev/null\n", Quote(u.file("out")))
	fmt.Fprintf(&b, "in=%s status=%s\n", Quote(u.file("in")), Quote(u.file("status")))
	b.WriteString("if [ -e \"$in\" ]; then exec <\"$in\"; rm -f \"$in\"; fi\n")
	b.WriteString("umask 022\nexport HOME=/root LC_ALL=C PATH=\"$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\"\n")
	for _, e := range u.command.Env {
		key, value, _ := strings.Cut(e, "=")
		b.WriteString("export " + key + "=" + Quote(value) + "\n")
	}
	b.WriteString("set -- " + Quote(u.command.Args...) + "\n\"$@\"\n")
	b.WriteString("s=$?\necho \"$s\" >\"$status.new\" && mv -f \"$status.new\" \"$status\"\nexit \"$s\"\n")
	return b.String()
}

// The scripts that manage a unit. $1 is the path of the unit's files without an extension, and $2 is the unit's name.
// pollScript prints a line with the unit's state and exit status, and then at most $4 bytes of output from position $3.
// It reads the state before the status, so that a unit that has ended is never seen without its status.
const (
	pollScript = `a=$(systemctl show --property=ActiveState --value "$2.service") || exit
s=
[ ! -e "$1.status" ] || s=$(cat "$1.status")
printf '%s %s\n' "$a" "$s"
[ ! -e "$1.out" ] || tail -c "+$3" "$1.out" | head -c "$4"`

	cleanScript = `rm -f "$1.out" "$1.status" "$1.status.new" "$1.in" "$1.sh"`

	startScript = `umask 077
: >"$1.out"
exec systemd-run --quiet --collect --unit="$2.service" --description="kubeinit $2" /bin/sh "$1.sh"`

	stopScript = `systemctl stop "$2.service" 2>/dev/null
[ "$(systemctl show --property=ActiveState --value "$2.service")" != active ] || exit 1
` + cleanScript
)

// script returns the command that runs one of these scripts, with more as the arguments from $3 on.
func (u *unitRun) script(text string, more ...string) Command {
	args := append([]string{path.Join(u.dir, u.name), "kubeinit-" + u.name}, more...)
	return Command{Args: script(text, args...), Secret: u.command.Secret}
}

// chunkSize is how many bytes of output one poll fetches.
const chunkSize = 256 << 10

// unitStatus is the result of one poll.
type unitStatus struct {
	running bool
	code    int    // the exit status; -1 if the unit has written none
	output  string // at most chunkSize bytes from the requested offset
}

// poll fetches the unit's state, and its output from offset on.
func (u *unitRun) poll(ctx context.Context, offset int) (unitStatus, error) {
	c := u.script(pollScript, strconv.Itoa(offset+1), strconv.Itoa(chunkSize)) // tail counts bytes from 1
	c.Limit = chunkSize + 1024                                                 // with room for the first line
	out, err := u.host.Run(ctx, c)
	if err != nil {
		return unitStatus{}, fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	line, text, ok := strings.Cut(out.Stdout, "\n")
	state, code, _ := strings.Cut(line, " ")
	status := unitStatus{running: state != "inactive" && state != "failed", code: -1, output: text}
	if n, err := strconv.Atoi(code); err == nil {
		status.code = n
	}
	if !ok || state == "" {
		return unitStatus{}, fmt.Errorf("%s: unit kubeinit-%s: systemctl printed %.80q", u.host.Name(), u.name, line)
	}
	return status, nil
}

// run starts the unit unless the same command has been started before, and waits for the result.
func (u *unitRun) run(ctx context.Context) (Output, error) {
	started, err := u.alreadyStarted(ctx)
	if err != nil {
		return Output{}, err
	}
	if !started {
		if err := u.start(ctx); err != nil {
			return Output{}, err
		}
	}
	return u.follow(ctx)
}

// alreadyStarted reports whether the unit is running this command, or has succeeded with it. The error matches
// ErrUnitBusy if the unit is running another command.
func (u *unitRun) alreadyStarted(ctx context.Context) (bool, error) {
	status, err := u.poll(ctx, 0)
	if err != nil {
		return false, err
	}
	if !status.running && status.code != 0 {
		return false, nil // the unit has not run, or has failed
	}
	// The script contains the arguments and the environment, so an equal script means the same command.
	program, err := u.host.ReadFile(ctx, u.file("sh"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	same := string(program) == u.program()
	if status.running && !same {
		return false, fmt.Errorf("%s: unit kubeinit-%s: %w", u.host.Name(), u.name, ErrUnitBusy)
	}
	return same, nil
}

// start starts the unit. It removes the files of an earlier run before it writes the new script, because an old status
// beside the new script would look like the result of that script.
func (u *unitRun) start(ctx context.Context) error {
	if _, err := u.host.Run(ctx, u.script(cleanScript)); err != nil {
		return fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	if _, err := u.host.Run(ctx, Command{Args: []string{"mkdir", "-p", "-m", "0700", u.dir}}); err != nil {
		return fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	if u.command.Stdin != nil {
		in, err := io.ReadAll(u.command.Stdin)
		if err != nil {
			return fmt.Errorf("unit kubeinit-%s: standard input: %w", u.name, err)
		}
		if err := u.host.WriteFile(ctx, u.file("in"), in, 0o600); err != nil {
			return err
		}
	}
	err := u.host.WriteFile(ctx, u.file("sh"), []byte(u.program()), 0o600)
	if err == nil {
		_, err = u.host.Run(ctx, u.script(startScript))
	}
	if err == nil || errors.Is(err, ErrLost) { // after ErrLost, the unit may have started and may need its input
		return err
	}
	// The input may be secret, so it must not stay on the host.
	removeErr := u.host.Remove(context.WithoutCancel(ctx), u.file("in"))
	return errors.Join(fmt.Errorf("unit kubeinit-%s: %w", u.name, err), removeErr)
}

// maxFailedPolls is how many polls in a row may fail because of a broken connection. The pauses between them double,
// and add up to about a minute.
const maxFailedPolls = 6

// follow collects output until the unit has ended.
func (u *unitRun) follow(ctx context.Context) (Output, error) {
	output := newCapture(u.command, "") // no mark, because the unit runs no preamble
	offset, failures := 0, 0
	for {
		status, err := u.poll(ctx, offset)
		switch {
		case err == nil:
			failures = 0
		case ctx.Err() != nil: // sleep.For reports the end of ctx below
		case !isExit(err) && failures < maxFailedPolls: // the connection may come back
			failures++
		default:
			out, _ := output.end()
			return out, err
		}
		offset += len(status.output)
		_, _ = io.WriteString(output.stdout, status.output) // never fails
		switch {
		case err == nil && len(status.output) == chunkSize: // more output may be waiting
			continue
		case err == nil && !status.running:
			return u.finish(ctx, status, output)
		}
		pause := u.pause << max(failures-1, 0) // doubles with each failed poll after the first
		if err := sleep.For(ctx, pause); err != nil {
			out, _ := output.end()
			return out, fmt.Errorf("%s: unit kubeinit-%s is still running on the host: %w", u.host.Name(), u.name, err)
		}
	}
}

// isExit reports whether err comes from a command that ran and failed, and not from a broken connection.
func isExit(err error) bool {
	_, ok := errors.AsType[*ExitError](err)
	return ok
}

// finish returns the result of a unit that has ended. It removes the unit's files, so that no later call gets the same result.
func (u *unitRun) finish(ctx context.Context, status unitStatus, output *capture) (Output, error) {
	out, _ := output.end()
	if _, err := u.host.Run(ctx, u.script(cleanScript)); err != nil {
		return out, fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	if status.code < 0 { // the script ended before it could write an exit status
		return out, fmt.Errorf("%s: unit kubeinit-%s was stopped by another process: see systemctl status or journalctl", u.host.Name(), u.name)
	}
	return out, output.exitError(u.host.Name(), status.code)
}

func (u *unitRun) stop(ctx context.Context) error {
	if _, err := u.host.Run(ctx, u.script(stopScript)); err != nil {
		return fmt.Errorf("stop unit kubeinit-%s: %w", u.name, err)
	}
	return nil
}
