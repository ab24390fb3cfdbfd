package command

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

func TestFilesOfTheTwoEndsAreNotConfused(t *testing.T) {
	const file = "dev tun\nsecret s.key\nremote 192.0.2.2\nifconfig 10.9.0.1 10.9.0.2\n"
	end := serverconf.Parse(serverconf.Source{Tunnel: true}, []byte(file)).Server
	const mirrored = "openvpn:\n  - {name: r, mode: static, listen: ':1194', key: k, cipher: AES-256-CBC, prefixes: [192.168.2.0/24],\n" +
		"     tunnel: {local: 10.9.0.2, peer: 10.9.0.1}}\n"
	for host, want := range map[string]struct{ isFar, isOwn bool }{
		"10.9.0.1": {isOwn: true}, "10.9.0.2": {isFar: true}, "192.0.2.2": {isFar: true}, "192.0.2.9": {},
	} {
		own := []netip.Addr{netip.MustParseAddr(host)}
		if got := refuseFarEnd(end, own); (got != nil) != want.isFar {
			t.Errorf("replacing the end on %s: got %v", host, got)
		}
		if got := refuseOwnEnd([]byte(mirrored), own); (got != nil) != want.isOwn {
			t.Errorf("attaching the router to %s: got %v", host, got)
		}
	}
}
