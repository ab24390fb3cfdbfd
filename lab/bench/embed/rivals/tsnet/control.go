//go:build control

package main

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"

	"tailscale.com/derp/derpserver"
	"tailscale.com/net/stunserver"
	"tailscale.com/tailcfg"
	"tailscale.com/tstest/integration/testcontrol"
	"tailscale.com/types/key"
	"tailscale.com/types/logger"
)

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
		Regions: map[tailcfg.DERPRegionID]*tailcfg.DERPRegion{1: {RegionID: 1, RegionCode: "bench", Nodes: []*tailcfg.DERPNode{node}}},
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
