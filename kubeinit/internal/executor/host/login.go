package host

import (
	"context"
	"iter"
	"sync"
	"time"
)

const (
	// parallelLogins bounds the logins in progress. Key exchanges compete for the CPUs of the workstation while their
	// timeouts run. Also, a ProxyJump host drops connections once ten are unauthenticated (MaxStartups in sshd_config(5)).
	parallelLogins = 8
	// A login that takes long gives up its place among the parallelLogins, so that a few unreachable hosts do not delay
	// the other hosts. At most slowLogins logins continue in this way, because a lack of CPU also makes logins slow.
	slowLogins = 8
	// A login is slow after Config.ConnectTimeout divided by slowLoginDivisor.
	slowLoginDivisor = 5
)

// Login connects to the hosts and asks for the password of sudo. An operation calls Login first, before any deadline
// runs and before progress is shown. If the login to a host fails, the next command on that host returns the error.
func Login(ctx context.Context, hosts iter.Seq[Host]) {
	q := &loginQueue{
		slots:     make(chan struct{}, parallelLogins),
		slowSlots: make(chan struct{}, slowLogins),
		added:     map[*SSH]func() error{},
	}
	var wg sync.WaitGroup
	for h := range hosts {
		h, ok := h.(*SSH)
		if !ok {
			continue // only an SSH host needs a login
		}
		connect := q.add(ctx, h)
		wg.Go(func() {
			err := connect()
			if err == nil {
				err = h.promptForSudo(ctx)
			}
			if err != nil {
				h.loginErr.Store(&err)
			}
		})
	}
	wg.Wait()
}

// promptForSudo runs a first command through sudo, if a user can enter the password.
func (h *SSH) promptForSudo(ctx context.Context) error {
	if h.config.Prompter == nil {
		return nil
	}
	c, err := h.connected(ctx)
	if err == nil && h.usesSudo(c) {
		_, err = h.Run(ctx, Command{Args: []string{"true"}})
	}
	return err
}

// loginQueue connects to each host once, and to a jump host before the hosts behind the jump host.
type loginQueue struct {
	slots     chan struct{}         // holds one value for each login that counts towards parallelLogins
	slowSlots chan struct{}         // holds one value for each other login
	added     map[*SSH]func() error // the result of add for each host
}

// add returns the function that connects to h. That function is safe for concurrent use, but add is not.
func (q *loginQueue) add(ctx context.Context, h *SSH) func() error {
	if connect, ok := q.added[h]; ok {
		return connect
	}
	connectJumpHost := func() error { return nil }
	if h.config.Via != nil {
		connectJumpHost = q.add(ctx, h.config.Via)
	}
	q.added[h] = sync.OnceValue(func() error {
		if err := connectJumpHost(); err != nil {
			return err
		}
		return q.connect(ctx, h)
	})
	return q.added[h]
}

// connect waits for a free slot, and connects to h. A slow login moves to slowSlots when there is room.
func (q *loginQueue) connect(ctx context.Context, h *SSH) error {
	select {
	case q.slots <- struct{}{}:
	case <-ctx.Done():
		return h.errorf("%w", context.Cause(ctx))
	}
	result := make(chan error, 1)
	go func() { result <- h.Connect(ctx) }()
	held := q.slots // the channel in which this login has a slot
	defer func() { <-held }()
	select {
	case err := <-result:
		return err
	case <-time.After(h.config.ConnectTimeout / slowLoginDivisor):
	}
	// The login is slow. It keeps its slot until it ends, or until it can exchange that slot for one in slowSlots.
	select {
	case err := <-result:
		return err
	case q.slowSlots <- struct{}{}:
		<-q.slots
		held = q.slowSlots
		return <-result
	}
}
