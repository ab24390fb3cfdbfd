package command

import (
	"net/netip"
	"os"
	"testing"
	"testing/fstest"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestPreviewNamesForwardingAndMissingGrants(t *testing.T) {
	pool := []netip.Prefix{netip.MustParsePrefix("10.8.0.0/24")}
	o := conf.OpenVPN{Name: "vpn", Prefixes: pool, Server: new(conf.Server)}
	o.Server.Source.File = "/server.conf"
	attachments := []attach.Status{{Name: "vpn", Interface: "tun0"}}
	for value, want := range map[string]int{"0\n": 1, "1\n": 0} {
		root := fstest.MapFS{"proc/sys/net/ipv4/conf/tun0/forwarding": {Data: []byte(value)}}
		if got := forwardingEffects(root, &o, attachments); len(got) != want {
			t.Errorf("forwarding %q: got %q", value, got)
		}
	}
	c := &conf.Config{OpenVPN: []conf.OpenVPN{o}}
	without := ungrantedServers("f", c, core.SelfStatus{})
	with := ungrantedServers("f", c, core.SelfStatus{Granted: pool})
	if len(without) != 1 || with != nil {
		t.Errorf("got %v without the grant, and %v with the grant", without, with)
	}
}

func TestSecondImportKeepsTheFirstDropIn(t *testing.T) {
	dir := t.TempDir()
	first, _ := dropInFor(dir, "server", "one")
	if err := os.WriteFile(first, []byte("one"), 0o600); err != nil {
		t.Fatal(err)
	}
	if name, exists := dropInFor(dir, "server", "one"); name != first || !exists {
		t.Errorf("for the same text, got %s, %v", name, exists)
	}
	if name, exists := dropInFor(dir, "server", "two"); name == first || exists {
		t.Errorf("for another text, got %s, %v", name, exists)
	}
}
