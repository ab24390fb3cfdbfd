package preflight

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// These are the timeouts of Reach, and the size of its large message. Four kilobytes are three full-size packets on Ethernet.
const (
	reachWait  = 10 * time.Second
	stallWait  = 8 * time.Second // enough for five retransmissions of a lost packet
	stallBytes = 4096
)

// Reach checks that a host answers, accepts the login, and passes large packets in both directions. Behind a PMTU
// black hole, SSH connects and then hangs at the first large message. Reach returns a *StallError in that case, and
// otherwise the error of h. It takes at most half a minute.
func Reach(ctx context.Context, h host.Host) error {
	if err := runWithTimeout(ctx, reachWait, h, host.Command{Args: []string{"true"}}); err != nil {
		return err
	}
	long := strings.Repeat("x", stallBytes)
	for _, try := range []struct {
		back    bool // the large message comes from the host
		command host.Command
	}{
		{false, host.Command{Args: []string{"sh", "-c", "cat >/dev/null"}, Stdin: strings.NewReader(long), Limit: 1}},
		{true, host.Command{Args: []string{"printf", fmt.Sprintf("%%%ds", stallBytes), "x"}, Limit: 1}},
	} {
		err := runWithTimeout(ctx, stallWait, h, try.command)
		if errors.Is(err, errNoAnswer) {
			return &StallError{Host: h.Name(), Back: try.back}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ErrSkipped is the value in Options.Unreachable of a host that the run skips. Such a host causes no finding.
var ErrSkipped = errors.New("skipped")

var errNoAnswer = errors.New("no answer")

// runWithTimeout runs a command for at most limit. After a timeout, the error matches errNoAnswer.
func runWithTimeout(ctx context.Context, limit time.Duration, h host.Host, c host.Command) error {
	timeoutErr := fmt.Errorf("%w in %s", errNoAnswer, limit)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, timeoutErr)
	defer cancel()
	ended := make(chan error, 1)
	// h.Run may return some seconds after ctx has ended, because stopping a command also needs an answer from the host.
	// The goroutine spares the caller that wait.
	go func() {
		_, err := h.Run(ctx, c)
		ended <- err
	}()
	select {
	case err := <-ended:
		// A dial has the deadline of ctx, and may notice that deadline before ctx does.
		netErr, isNetErr := errors.AsType[net.Error](err)
		dialTimedOut := isNetErr && netErr.Timeout()
		if dialTimedOut || errors.Is(err, context.DeadlineExceeded) {
			return timeoutErr
		}
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// StallError is the error for a host whose path passes small packets and drops large packets.
type StallError struct {
	Host string
	Back bool // true if large packets from the host are lost, and false if those to the host are lost
}

// Error names the direction in which large packets are lost.
func (e *StallError) Error() string {
	if e.Back {
		return fmt.Sprintf("%s: short answers arrive, and %d bytes do not: large packets from the host are dropped on the path", e.Host, stallBytes)
	}
	return fmt.Sprintf("%s: short commands arrive, and %d bytes do not: large packets to the host are dropped on the path", e.Host, stallBytes)
}

// Reason is why a host is not usable over SSH.
type Reason string

// The reasons. The Reason is empty for a usable host, and for an error of no known class.
const (
	ReasonSilent     Reason = "silent"      // no connection was established
	ReasonKeyUnknown Reason = "key-unknown" // the host key is not in known_hosts
	ReasonKeyChanged Reason = "key-changed" // the host key differs from the known key, or is revoked
	ReasonLogin      Reason = "login"       // the host accepts none of the operator's keys
	ReasonSudo       Reason = "sudo"        // the user may not become root
	ReasonSkipped    Reason = "skipped"     // the run leaves the host out
	ReasonStalled    Reason = "stalled"     // large packets are lost
)

// setError records why the host is not usable, and the fix if one is known. It sets r.Reason by the type of err or, for the
// SSH errors that have no type, by their text. spec is the host's entry in the inventory.
func (r *HostReport) setError(err error, spec *inventory.Host) {
	r.Error = plain(strings.TrimPrefix(err.Error(), r.Name+": "))
	key, isKey := errors.AsType[*host.KeyError](err)
	stall, isStall := errors.AsType[*StallError](err)
	switch {
	case errors.Is(err, ErrSkipped):
		r.Reason = ReasonSkipped
	case isKey && (key.Changed() || key.Revoked):
		r.Reason, r.Fix = ReasonKeyChanged, key.Fix
		r.Error = fmt.Sprintf("it shows the host key %s, and %s has another one for %s", key.Fingerprint, key.Known, key.Address)
		if key.Revoked {
			r.Error = fmt.Sprintf("it shows the host key %s, which is revoked", key.Fingerprint)
		}
	case isKey:
		r.Reason, r.Fix = ReasonKeyUnknown, key.Fix
		r.Error = fmt.Sprintf("it shows the host key %s, and no key of %s is known", key.Fingerprint, key.Address)
	case errors.Is(err, host.ErrStalled):
		r.Reason = ReasonStalled
	case isStall:
		r.Reason, r.Error = ReasonStalled, strings.TrimPrefix(stall.Error(), r.Name+": ")
	case strings.Contains(r.Error, "accepts none of the SSH keys"):
		r.Reason = ReasonLogin
		r.Error, _, _ = strings.Cut(r.Error, "; ") // the rest repeats the fix
	case (spec.SSH.Sudo || spec.SSH.UserOmitted) && strings.HasPrefix(r.Error, "sudo "):
		r.Reason = ReasonSudo
		r.Error, _, _ = strings.Cut(r.Error, "; ")
	case errors.Is(err, errNoAnswer) || strings.HasPrefix(r.Error, "connect to "):
		r.Reason = ReasonSilent
	}
}
