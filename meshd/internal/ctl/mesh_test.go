package ctl

import (
	"net"
	"net/http"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestRealMeshKeepsTheContract(t *testing.T) {
	t.Parallel()
	store := new(core.MemStore)
	_, err := core.Init(store, core.InitRequest{
		Mesh: "planet", Site: "10", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")},
	})
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.ListenPacket("udp", ":0") // an unused port
	if err != nil {
		t.Fatal(err)
	}
	port := conn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	m, err := core.Open(t.Context(), core.Config{
		Store:     store,
		Device:    core.DeviceNone,
		Port:      port,
		Endpoints: []netip.AddrPort{netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), port)},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	}()
	contract(t, m)

	_, dir, _ := serve(t, m)
	for _, bad := range [][3]string{
		{"PUT", "/v1/policy", `{"text":"permit all"}`},
		{"POST", "/v1/verdict", `{"from":"10.0.0.1","to":"10.0.0.2","protocol":"gre"}`},
	} {
		if status, f := raw(t, dir, bad[0], bad[1], bad[2]); status != http.StatusBadRequest {
			t.Errorf("%v: status %d, %+v", bad, status, f)
		}
	}
}
