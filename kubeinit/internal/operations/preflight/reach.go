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

// How long Reach waits, and what it sends. Four kilobytes are three packets of
// full length on Ethernet.
const (
	reachWait  = 10 * time.Second
	stallWait  = 8 * time.Second // one lost packet is sent again five times
	stallBytes = 4096
)

// Reach checks that a host answers, accepts the login, and passes large packets in both directions. Behind a PMTU
// black hole, SSH connects and then hangs at the first large message. Reach returns a *StallError in that case, and
// otherwise the error of h. It takes at most half a minute.
func Reach(ctx context.Context, h host.Host) error {
	if err := within(ctx, reachWait, h, host.Command{Args: []string{"true"}}); err != nil {
		return err
	}
	long := strings.Repeat("x", stallBytes)
	for _, try := range []struct {
		back bool
		c    host.Command
	}{
		{false, host.Command{Args: []string{"sh", "-c", "cat >/dev/null"}, Stdin: strings.NewReader(long), Limit: 1}}, // nothing long comes back
		{true, host.Command{Args: []string{"printf", fmt.Sprintf("%%%ds", stallBytes), "x"}, Limit: 1}},
	} {
		err := within(ctx, stallWait, h, try.c)
		if errors.Is(err, errNoAnswer) {
			return &StallError{Host: h.Name(), Back: try.back}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ErrSkipped is the value in Options.Away of a host that the run skips. Such a host causes no finding.
var ErrSkipped = errors.New("skipped")

var errNoAnswer = errors.New("no answer")

// within runs a command for so long at most. The error matches errNoAnswer
// if that was not enough.
func within(ctx context.Context, limit time.Duration, h host.Host, c host.Command) error {
	none := fmt.Errorf("%w in %s", errNoAnswer, limit)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, none)
	defer cancel()
	ended := make(chan error, 1)
	go func() { // ends with ctx, or some seconds after it: to end a command takes an answer too
		_, err := h.Run(ctx, c)
		ended <- err
	}()
	select {
	case err := <-ended:
		// The deadline of a dial is that of ctx, and may be noticed first.
		if late, ok := errors.AsType[net.Error](err); ok && late.Timeout() || errors.Is(err, context.DeadlineExceeded) {
			return none
		}
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// StallError is a host that answers as long as packets are short.
type StallError struct {
	Host string
	Back bool // what the host sends does not arrive; otherwise what is sent to it
}

// Error says in which direction.
func (e *StallError) Error() string {
	if e.Back {
		return fmt.Sprintf("%s: short answers arrive, and %d bytes do not: large packets from the host are dropped on the path", e.Host, stallBytes)
	}
	return fmt.Sprintf("%s: short commands arrive, and %d bytes do not: large packets to the host are dropped on the path", e.Host, stallBytes)
}

// Reason is why a host is not usable over SSH.
type Reason string

// The reasons. That of a host that was reached, or of which no more is known than its error, is empty.
const (
	ReasonSilent     Reason = "silent"      // no connection came about
	ReasonKeyUnknown Reason = "key-unknown" // its host key is not in known_hosts
	ReasonKeyChanged Reason = "key-changed" // its host key is another than the known one, or revoked
	ReasonLogin      Reason = "login"       // it takes none of the operator's keys
	ReasonSudo       Reason = "sudo"        // the user may not become root
	ReasonSkipped    Reason = "skipped"     // the run leaves it out
	ReasonStalled    Reason = "stalled"     // long packets vanish
)

// setError records why the host is not usable, and the fix if one is known.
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
