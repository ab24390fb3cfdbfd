// Command tsnet is Tailscale's tsnet as make bench-embed measures it. The server's process also runs Tailscale's
// test control server, a DERP relay and a STUN server. Log upload is off.
package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"time"

	"tailscale.com/derp/derpserver"
	"tailscale.com/envknob"
	"tailscale.com/ipn/store/mem"
	"tailscale.com/net/stunserver"
	"tailscale.com/tailcfg"
	"tailscale.com/tsnet"
	"tailscale.com/tstest/integration/testcontrol"
	"tailscale.com/types/key"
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

// startControl returns the URL of the control server. All three servers end with the process.
func startControl(underlay string) (string, error) {
	stun := stunserver.New(context.Background())
	if err := stun.Listen(underlay + ":0"); err != nil {
		return "", err
	}
	go func() { _ = stun.Serve() }()
	relay, err := newServer(underlay, derpserver.Handler(derpserver.New(key.NewNode(), logger.Discard)))
	if err != nil {
		return "", err
	}
	relay.StartTLS()
	node := &tailcfg.DERPNode{
		Name: "bench", RegionID: 1, HostName: underlay, IPv4: underlay, IPv6: "none", InsecureForTests: true,
		STUNPort: stun.LocalAddr().(*net.UDPAddr).Port, DERPPort: relay.Listener.Addr().(*net.TCPAddr).Port,
	}
	control := &testcontrol.Server{Logf: logger.Discard, DERPMap: &tailcfg.DERPMap{
		Regions: map[int]*tailcfg.DERPRegion{1: {RegionID: 1, RegionCode: "bench", Nodes: []*tailcfg.DERPNode{node}}},
	}}
	if control.HTTPTestServer, err = newServer(underlay, control); err != nil {
		return "", err
	}
	control.HTTPTestServer.Start()
	return control.HTTPTestServer.URL, nil
}

func newServer(host string, h http.Handler) (*httptest.Server, error) {
	l, err := net.Listen("tcp", host+":0")
	return &httptest.Server{Listener: l, Config: &http.Server{Handler: h}}, err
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
