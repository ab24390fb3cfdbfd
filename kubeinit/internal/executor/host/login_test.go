package host

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
)

func TestLoginTriesAFailingJumpHostOnce(t *testing.T) {
	t.Parallel()
	var connections atomic.Int32
	c := newSite(t).config()
	bastion := c
	bastion.Name = "bastion"
	bastion.Port = serveTCP(t, func(conn net.Conn) {
		connections.Add(1)
		fmt.Fprint(conn, "SSH-2.0-Test\r\n") // without a version, the login would be repeated
		_, _ = conn.Read(make([]byte, 256))
	})
	c.Via = open(t, bastion)
	hosts := []Host{open(t, c), c.Via, open(t, c), open(t, c)}
	Login(t.Context(), slices.Values(hosts))
	for _, h := range hosts {
		if _, err := h.Run(t.Context(), Command{Args: []string{"true"}}); err == nil || !strings.Contains(err.Error(), "bastion") {
			t.Errorf("error %v, want the error of the jump host", err)
		}
	}
	if n := connections.Load(); n != 1 {
		t.Errorf("the jump host got %d connections, want 1", n)
	}
}
