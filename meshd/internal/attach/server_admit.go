package attach

import (
	"context"
	"errors"
	"fmt"
)

// update is one pass of Set.follow, which passes the current attachments to the mesh. admitClient waits for such a pass.
type update struct {
	done chan struct{}
	err  error // valid when done is closed
}

var errNotRunning = errors.New("the attachments are not running")

func newUpdate() *update { return &update{done: make(chan struct{}), err: errNotRunning} }

// admitClient is openvpn.ServerConfig.Admit. It triggers an update of the mesh, and waits until the ACL of this gateway
// knows which certificate has the addresses of each connecting client. A failed update refuses the client only if the
// ACL depends on that knowledge.
func (s *Set) admitClient(ctx context.Context) error {
	if s.cfg.AwaitCertificates == nil {
		return nil
	}
	u := s.nextUpdate.Load()
	s.wake()
	select {
	case <-u.done:
	case <-ctx.Done():
		return fmt.Errorf("wait for the update of the mesh: %w", ctx.Err())
	}
	needsAddresses, err := s.cfg.AwaitCertificates(ctx)
	if err := errors.Join(u.err, err); needsAddresses && err != nil {
		return fmt.Errorf("the ACL depends on the addresses of the clients, and cannot be applied to this client: %w", err)
	}
	return nil
}
