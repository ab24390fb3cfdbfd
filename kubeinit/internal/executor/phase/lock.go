package phase

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Lock keeps other kubeinit runs from changing the same cluster. It is a file on the first control plane, in a
// directory that a reboot empties:
//
//	LEASE TOKEN SINCE HOLDER
//	60 C3UTRW… 2026-11-23T02:00:00Z alice@laptop
//
// LEASE is a time in seconds, TOKEN is a random value that identifies the run, and SINCE and HOLDER inform other operators.
//
// The holder touches the file three times per lease. A file that was not touched for a whole lease belongs to a
// killed process, and is taken over. Only the host's clock is used. Every access runs under flock(1) on the
// directory, so that only one of two takeovers succeeds, and a killed process blocks no other process.
//
// Call Acquire, and then Hold, which renews the lock until the run releases it.
type Lock struct {
	host  host.Host
	path  string
	token string // random; identifies this run as the holder
	lease time.Duration
}

// LockOptions say how to lock.
type LockOptions struct {
	// Cluster is the cluster's name.
	Cluster string
	// Holder identifies this run to other operators, such as alice@laptop.
	Holder string
	// Lease is how long the lock of a program that was killed lasts; 0 means one
	// minute. It is rounded up to whole seconds.
	Lease time.Duration
	// Break takes the lock from a holder that is alive (--break-lock).
	Break bool
	// Dir is where the file is; empty means /run.
	Dir string
}

// defaultLease tolerates two lost renewals in a row on a slow link.
const defaultLease = time.Minute

// LockedError means that another run holds the cluster lock.
type LockedError struct {
	Host, Holder string
	Since        string        // when the holder took the lock, as written in the file
	Age          time.Duration // the time since the holder last renewed the lock
	Lease        time.Duration
}

// Error names the holder.
func (e *LockedError) Error() string {
	return fmt.Sprintf("%s: the cluster is locked by %s since %s, last heartbeat %v ago", e.Host, e.Holder, e.Since, e.Age)
}

// ErrLockLost is the cause with which the context of Hold ends when another run takes the lock.
var ErrLockLost = errors.New("another kubeinit run took the cluster lock")

// The scripts get the file's name as $1 and the token as $2. Exit status 75 (EX_TEMPFAIL of sysexits.h) means that
// another run holds the lock.
//
// lockScript reads the content of the new file from its standard input, and takes the lock by force if $3 is "break".
// If the file already has this run's token, an earlier call has succeeded and its reply was lost, so lockScript succeeds.
// If another run has the lock, lockScript prints the file's age and content for parseLock, even if it then takes the lock.
//
// touchScript renews the lock and unlockScript removes it, both only if the file has the token.
const (
	lockedCode = 75

	lockScript = `set -eu
umask 077
new=$(cat)
if [ -e "$1" ]; then
	read -r lease token rest <"$1" || lease=0 # its maker was killed meanwhile
	[ "$token" != "$2" ] || exit 0 # the answer was lost
	age=$(($(date +%s) - $(stat -c %Y -- "$1")))
	echo "$age $lease $token $rest"
	[ "$3" = break ] || [ "$age" -ge "$lease" ] || exit 75
	rm -f -- "$1"
fi
set -C
printf '%s\n' "$new" >"$1"
`
	touchScript = `read -r lease token rest <"$1" && [ "$token" = "$2" ] || exit 75
touch -c -- "$1"
`
	unlockScript = `read -r lease token rest <"$1" && [ "$token" = "$2" ] || exit 75
rm -f -- "$1"
`
)

// Acquire takes the cluster lock. The error is a *LockedError if another run holds an unexpired lease. After a
// takeover, warning names the previous holder.
func Acquire(ctx context.Context, h host.Host, o LockOptions) (l *Lock, warning string, err error) {
	if o.Lease <= 0 {
		o.Lease = defaultLease
	}
	seconds := (o.Lease + time.Second - 1) / time.Second
	l = &Lock{host: h, path: path.Join(cmp.Or(o.Dir, "/run"), "kubeinit-"+o.Cluster+".lock"), token: rand.Text(), lease: seconds * time.Second}
	if strings.ContainsAny(o.Cluster, "/\x00") {
		return nil, "", fmt.Errorf("%q cannot be the name of a cluster", o.Cluster)
	}
	how := "wait"
	if o.Break {
		how = "break"
	}
	holder := strings.Join(strings.Fields(o.Holder), " ")
	content := fmt.Sprintf("%d %s %s %s", seconds, l.token, time.Now().UTC().Format(time.RFC3339), holder)
	var out string
	err = retryIfLost(ctx, func() (err error) {
		out, err = l.script(ctx, lockScript, content, how)
		return err
	})
	other := parseLock(h.Name(), out) // the lock that another run holds or held; nil if there was none
	switch {
	case isLocked(err) && other != nil:
		return nil, "", cli.Hint(other, fmt.Sprintf("wait for that run to finish; the lock of a killed run expires after %v; with --break-lock, the command takes the lock by force", other.Lease))
	case err != nil:
		return nil, "", fmt.Errorf("lock the cluster: %w", err)
	case other != nil && other.Age < other.Lease:
		warning = fmt.Sprintf("the lock of %s was broken; its last heartbeat was %v ago", other.Holder, other.Age)
	case other != nil:
		warning = fmt.Sprintf("the lock of %s since %s was taken over: no heartbeat for %v", other.Holder, other.Since, other.Age)
	}
	return l, warning, nil
}

// script runs a script under flock(1), and returns its standard output. If the script fails and has written nothing to
// its standard output, script returns the last lines of its error output instead.
func (l *Lock) script(ctx context.Context, script, stdin string, more ...string) (string, error) {
	args := []string{"flock", "-w", "30", path.Dir(l.path), "sh", "-c", script, "kubeinit-lock", l.path, l.token}
	out, err := l.host.Run(ctx, host.Command{Args: append(args, more...), Stdin: strings.NewReader(stdin)})
	if exit, ran := errors.AsType[*host.ExitError](err); ran && out.Stdout == "" {
		return strings.Join(exit.Tail, "\n"), err
	}
	return out.Stdout, err
}

// parseLock parses the output of lockScript on the host name: "AGE LEASE TOKEN SINCE HOLDER", with AGE and LEASE in
// seconds. Fields may be missing. parseLock returns nil if there was no lock.
func parseLock(name, text string) *LockedError {
	fields := strings.Fields(text)
	if len(fields) == 0 {
		return nil
	}
	e := &LockedError{Host: name, Holder: "an unknown user", Since: "an unknown time"}
	for i, to := range []*time.Duration{&e.Age, &e.Lease} {
		if len(fields) > i {
			n, _ := strconv.ParseInt(fields[i], 10, 32) // a field that is not a number counts as 0
			*to = time.Duration(n) * time.Second
		}
	}
	if len(fields) > 4 {
		e.Since, e.Holder = fields[3], strings.Join(fields[4:], " ")
	}
	return e
}

// isLocked reports whether a script failed because another run holds the lock.
func isLocked(err error) bool {
	exit, ran := errors.AsType[*host.ExitError](err)
	return ran && exit.Code == lockedCode
}

// Hold renews the lock until release is called. The returned context ends with ctx, when the host is unreachable for
// a whole lease, or with ErrLockLost when another run takes the lock.
func (l *Lock) Hold(ctx context.Context) (held context.Context, release func() error) {
	held, cancel := context.WithCancelCause(ctx)
	done := make(chan struct{})
	stop := make(chan struct{})
	go func() { // ends with release or with held
		defer close(done)
		l.renew(held, stop, cancel)
	}()
	return held, func() error {
		close(stop)
		<-done
		cancel(nil)
		return l.Release(context.WithoutCancel(ctx))
	}
}

// renew touches the lock file three times per lease, until ctx ends or stop is closed. It calls lost if another run has
// taken the lock, or if no renewal has succeeded for a whole lease.
func (l *Lock) renew(ctx context.Context, stop <-chan struct{}, lost context.CancelCauseFunc) {
	tick := time.NewTicker(l.lease / 3)
	defer tick.Stop()
	for last := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-stop:
			return
		case <-tick.C:
		}
		try, cancel := context.WithTimeout(ctx, l.lease*2/3) // a renewal that hangs ends with the lease
		_, err := l.script(try, touchScript, "")
		cancel()
		switch {
		case err == nil:
			last = time.Now()
		case isLocked(err):
			lost(ErrLockLost)
		case time.Since(last) >= l.lease:
			lost(fmt.Errorf("the cluster lock could not be renewed: %w", err))
		}
	}
}

// Release frees the lock. It does nothing if another run has taken the lock.
func (l *Lock) Release(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, l.lease)
	defer cancel()
	err := retryIfLost(ctx, func() error {
		_, err := l.script(ctx, unlockScript, "")
		return err
	})
	if err != nil && !isLocked(err) {
		return fmt.Errorf("unlock the cluster: %w", err)
	}
	return nil
}
