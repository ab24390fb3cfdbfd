package host

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// This file has the policy for login timeouts and retries. OpenSSH and the built-in client each make one attempt within
// loginTimeout. Both report the following two failures with these errors.
var (
	// ErrStalled is the cause if a server sends its version and the key exchange then stops. The messages of the key
	// exchange are the first that fill a packet, so a path MTU black hole has this effect. So does a lack of CPU.
	ErrStalled = errors.New("the SSH key exchange stalls: the path drops large packets, or the host is overloaded")
	// errDropped is the cause if the connection closes before the server has sent its version.
	errDropped = errors.New("the server or a jump host closes the connection before the key exchange; check MaxStartups in its sshd_config")
)

const (
	connectTimeout = 15 * time.Second
	// The pause before a repeated login doubles from firstLoginPause to lastLoginPause.
	firstLoginPause = 500 * time.Millisecond
	lastLoginPause  = 4 * time.Second
)

// loginTimeout bounds one attempt without prompts, and later the test of that connection. configured is the ConnectTimeout of
// ssh_config, or 0.
func (h *SSH) loginTimeout(configured time.Duration) time.Duration {
	return max(h.config.ConnectTimeout, configured)
}

// retryDropped repeats an attempt after a random pause if the server has dropped the connection. No other failure is repeated,
// because a server may ban the workstation after several refused logins.
func (h *SSH) retryDropped(ctx context.Context, attempt func() (*connection, error)) (*connection, error) {
	for pause := firstLoginPause; ; pause *= 2 {
		c, err := attempt()
		if !errors.Is(err, errDropped) || pause > lastLoginPause {
			return c, err
		}
		if err := sleep.For(ctx, pause+rand.N(pause)); err != nil {
			return nil, h.errorf("%w", err)
		}
	}
}
