package mesh

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// laggingIssuer reports member b as up until a time.
type laggingIssuer struct {
	host.Host
	upUntil time.Time
}

func (laggingIssuer) Name() string { return "a" }

func (i laggingIssuer) Run(context.Context, host.Command) (host.Output, error) {
	state := "unreachable"
	if time.Now().Before(i.upUntil) {
		state = "up"
	}
	return host.Output{Stdout: fmt.Sprintf(`{"version": 1, "mesh": {"id": "5f"}, "self": {"gateway": "a", "site": "a"},
		"peers": [{"gateway": "b", "site": "b", "state": %q}], "members": [{"prefixes": ["10.77.0.2/32"], "gateway": "b", "site": "b"}]}`, state)}, nil
}

func TestHostThatWasJustResetGetsItsNameUnlessItsTwinStaysUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for up, free := range map[time.Duration]bool{4 * time.Second: true, time.Hour: false} {
			m := &membership{host: &inventory.Host{Name: "b", NodeIP: netip.MustParseAddr("10.77.0.2")}, issuer: laggingIssuer{upUntil: time.Now().Add(up)}}
			if err := m.checkNameFree(t.Context(), time.Now().Add(downWait)); (err == nil) != free {
				t.Errorf("up for %v: got %v, want free = %v", up, err, free)
			}
		}
	})
}
