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

// UnitDir is the directory of the files of units. It is in memory: after a
// restart of the machine no unit has run.
const UnitDir = "/run/kubeinit"

// ErrUnitBusy is the cause if a unit of that name runs another command.
var ErrUnitBusy = errors.New("it runs another command")

// RunUnit runs a long command as the transient unit kubeinit-<unit> of systemd, and follows it to its end. Both
// outputs come as Output.Stdout. A unit outlives the connection and kubeinit itself: if the same command (arguments
// and environment) runs already, RunUnit follows that one; if it succeeded while kubeinit was disconnected, RunUnit
// returns what it wrote then. What failed unseen is run again.
//
// If ctx ends, RunUnit returns and the unit goes on; StopUnit ends it. RunUnit reconnects a few times if the
// connection breaks. c.Stdin travels in a file of mode 0600 that the unit removes when it begins.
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
	u := &unitRun{h: h, name: unit, dir: UnitDir, c: c, pause: time.Second}
	return u.run(ctx)
}

// unitRunner is a host that runs units without systemd.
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
	u := &unitRun{h: h, name: unit, dir: UnitDir}
	return u.stop(ctx)
}

var unitForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,99}$`)

// unitRun is one call of RunUnit.
type unitRun struct {
	h     Host
	name  string
	dir   string
	c     Command
	pause time.Duration // between looks
}

func (u *unitRun) file(ext string) string { return path.Join(u.dir, u.name+"."+ext) }

// program is the shell script that the unit runs. The command stands in it
// because systemd would expand "$" in arguments. The exit status is written to
// its file last, and at once.
func (u *unitRun) program() string {
	var b strings.Builder
	b.WriteString("# written by kubeinit; changes are overwritten\n")
	fmt.Fprintf(&b, "exec >>%s 2>&1 </dev/null\n", Quote(u.file("out")))
	fmt.Fprintf(&b, "in=%s status=%s\n", Quote(u.file("in")), Quote(u.file("status")))
	b.WriteString("if [ -e \"$in\" ]; then exec <\"$in\"; rm -f \"$in\"; fi\n")
	b.WriteString("umask 022\nexport HOME=/root LC_ALL=C PATH=\"$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\"\n")
	for _, e := range u.c.Env {
		key, value, _ := strings.Cut(e, "=")
		b.WriteString("export " + key + "=" + Quote(value) + "\n")
	}
	b.WriteString("set -- " + Quote(u.c.Args...) + "\n\"$@\"\n")
	b.WriteString("s=$?\necho \"$s\" >\"$status.new\" && mv -f \"$status.new\" \"$status\"\nexit \"$s\"\n")
	return b.String()
}

// The scripts around a unit; $1 is the path of its files without extension, $2
// its name. lookScript prints the state first and reads the status after it, so
// that a unit that has ended is never seen without its status.
const (
	lookScript = `a=$(systemctl show --property=ActiveState --value "$2.service") || exit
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

func (u *unitRun) script(text string, more ...string) Command {
	args := append([]string{path.Join(u.dir, u.name), "kubeinit-" + u.name}, more...)
	return Command{Args: script(text, args...), Secret: u.c.Secret}
}

// chunk is how much output is fetched at a time.
const chunk = 256 << 10

// look is the state of a unit.
type look struct {
	running bool
	code    int // -1: no status
	output  string
}

// look asks for the state and for output from an offset on.
func (u *unitRun) look(ctx context.Context, offset int) (look, error) {
	c := u.script(lookScript, strconv.Itoa(offset+1), strconv.Itoa(chunk))
	c.Limit = chunk + 1024
	out, err := u.h.Run(ctx, c)
	if err != nil {
		return look{}, fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	line, text, ok := strings.Cut(out.Stdout, "\n")
	state, code, _ := strings.Cut(line, " ")
	l := look{running: state != "inactive" && state != "failed", code: -1, output: text}
	if n, err := strconv.Atoi(code); err == nil {
		l.code = n
	}
	if !ok || state == "" {
		return look{}, fmt.Errorf("%s: unit kubeinit-%s: systemctl printed %.80q", u.h.Name(), u.name, line)
	}
	return l, nil
}

func (u *unitRun) run(ctx context.Context) (Output, error) {
	follow, err := u.found(ctx)
	if err != nil {
		return Output{}, err
	}
	if !follow {
		if err := u.start(ctx); err != nil {
			return Output{}, err
		}
	}
	return u.follow(ctx)
}

// found says whether the unit runs this command, or has succeeded with it.
func (u *unitRun) found(ctx context.Context) (bool, error) {
	l, err := u.look(ctx, 0)
	if err != nil {
		return false, err
	}
	if !l.running && l.code != 0 {
		return false, nil
	}
	program, err := u.h.ReadFile(ctx, u.file("sh"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	same := string(program) == u.program()
	if l.running && !same {
		return false, fmt.Errorf("%s: unit kubeinit-%s: %w", u.h.Name(), u.name, ErrUnitBusy)
	}
	return same, nil
}

// start starts the unit. What an earlier one left is removed before the new
// program is written: an old status beside it would look like its own.
func (u *unitRun) start(ctx context.Context) error {
	if _, err := u.h.Run(ctx, u.script(cleanScript)); err != nil {
		return fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	if _, err := u.h.Run(ctx, Command{Args: []string{"mkdir", "-p", "-m", "0700", u.dir}}); err != nil {
		return fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	if u.c.Stdin != nil {
		in, err := io.ReadAll(u.c.Stdin)
		if err != nil {
			return fmt.Errorf("unit kubeinit-%s: standard input: %w", u.name, err)
		}
		if err := u.h.WriteFile(ctx, u.file("in"), in, 0o600); err != nil {
			return err
		}
	}
	err := u.h.WriteFile(ctx, u.file("sh"), []byte(u.program()), 0o600)
	if err == nil {
		_, err = u.h.Run(ctx, u.script(startScript))
	}
	if err == nil || errors.Is(err, ErrLost) { // it may have been started
		return err
	}
	// The secret must not stay behind.
	removeErr := u.h.Remove(context.WithoutCancel(ctx), u.file("in"))
	return errors.Join(fmt.Errorf("unit kubeinit-%s: %w", u.name, err), removeErr)
}

// lostLooks is how many looks in a row may fail for a broken connection. With
// the pauses between them, which double, that is about a minute.
const lostLooks = 6

// follow collects output until the unit has ended.
func (u *unitRun) follow(ctx context.Context) (Output, error) {
	output := newCapture(u.c, "")
	offset, lost := 0, 0
	for {
		l, err := u.look(ctx, offset)
		switch {
		case err == nil:
			lost = 0
		case ctx.Err() == nil && !isExit(err) && lost < lostLooks:
			lost++
		case ctx.Err() == nil:
			out, _ := output.end()
			return out, err
		}
		offset += len(l.output)
		_, _ = io.WriteString(output.stdout, l.output) // never fails
		switch {
		case err == nil && len(l.output) == chunk: // there is more
			continue
		case err == nil && !l.running:
			return u.ended(ctx, l, output)
		}
		if err := sleep.For(ctx, u.pause<<max(lost-1, 0)); err != nil {
			out, _ := output.end()
			return out, fmt.Errorf("%s: unit kubeinit-%s is still running on the host: %w", u.h.Name(), u.name, err)
		}
	}
}

func isExit(err error) bool {
	_, ok := errors.AsType[*ExitError](err)
	return ok
}

// ended removes the files, so that the result is given once, and returns it.
func (u *unitRun) ended(ctx context.Context, l look, output *capture) (Output, error) {
	out, _ := output.end()
	if _, err := u.h.Run(ctx, u.script(cleanScript)); err != nil {
		return out, fmt.Errorf("unit kubeinit-%s: %w", u.name, err)
	}
	if l.code < 0 {
		return out, fmt.Errorf("%s: unit kubeinit-%s was stopped by another process: see systemctl status or journalctl", u.h.Name(), u.name)
	}
	return out, output.exitError(u.h.Name(), l.code)
}

func (u *unitRun) stop(ctx context.Context) error {
	if _, err := u.h.Run(ctx, u.script(stopScript)); err != nil {
		return fmt.Errorf("stop unit kubeinit-%s: %w", u.name, err)
	}
	return nil
}
