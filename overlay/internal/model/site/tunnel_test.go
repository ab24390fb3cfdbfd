package site

import (
	"net/netip"
	"testing"
)

func TestOnlyTheRoutesOfAHostTunnelAreItsOwn(t *testing.T) {
	branch := netip.MustParsePrefix("192.168.20.0/24")
	tunnel := &HostTunnel{Routes: []TunnelRoute{{Prefix: branch}}}
	m := Model{Attachments: []Attachment{{Interface: "wg0"}, {Interface: "tun0", HostTunnel: tunnel}}}
	if !m.IsTunnelRoute("tun0", branch) || m.IsTunnelRoute("wg0", branch) || m.IsTunnelRoute("tun0", netip.MustParsePrefix("10.0.0.0/8")) {
		t.Error("want only the branch on tun0")
	}
}
