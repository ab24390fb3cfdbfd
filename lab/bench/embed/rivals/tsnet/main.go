// Command tsnet is Tailscale's tsnet as make bench-embed measures it. With the build tag control, the server's process also runs
// Tailscale's test control server, a DERP relay and a STUN server. Log upload is off.
package main

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"tailscale.com/envknob"
	"tailscale.com/ipn/store/mem"
	"tailscale.com/tsnet"
	"tailscale.com/types/logger"
)

func main() {
	envknob.SetNoLogsNoSupport()
	runAgent(&tailscale{node: &tsnet.Server{Dir: "tsnet", Store: new(mem.Store), Ephemeral: true, UserLogf: logger.Discard}})
}

type tailscale struct {
	node   *tsnet.Server
	server string // its address in the tailnet
}

func (t *tailscale) serve(ctx context.Context, underlay string) (_ net.Listener, _ string, err error) {
	if t.node.ControlURL, err = startControl(underlay); err != nil {
		return nil, "", err
	}
	if err := t.start(ctx); err != nil {
		return nil, "", err
	}
	own, _ := t.node.TailscaleIPs()
	l, err := t.node.Listen("tcp", ":80")
	return l, t.node.ControlURL + "," + own.String(), err
}

// join only notes the addresses: tsnet registers when it starts.
func (t *tailscale) join(_ context.Context, token string) error {
	t.node.ControlURL, t.server, _ = strings.Cut(token, ",")
	return nil
}

func (t *tailscale) start(ctx context.Context) error {
	_, err := t.node.Up(ctx)
	return err
}

func (t *tailscale) dial(ctx context.Context) (net.Conn, error) {
	return t.node.Dial(ctx, "tcp", t.server+":80")
}

// direct sends requests, which make tsnet look for a path, until they no longer go through DERP.
func (t *tailscale) direct(ctx context.Context) error {
	local, err := t.node.LocalClient()
	if err != nil {
		return err
	}
	for {
		status, err := local.Status(ctx)
		if err != nil {
			return fmt.Errorf("wait for a direct path: %w", err)
		}
		for _, peer := range status.Peer {
			if peer.CurAddr != "" {
				return nil
			}
		}
		if conn, err := request(ctx, t, "g"); err == nil {
			_ = conn.Close()
		}
		time.Sleep(100 * time.Millisecond)
	}
}
