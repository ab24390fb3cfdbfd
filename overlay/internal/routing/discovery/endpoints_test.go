package discovery

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// fakeHost is a managed host with a set of addresses.
type fakeHost struct {
	router.Host
	addrs []netip.Prefix
}

func (fakeHost) Managed() bool                { return true }
func (g fakeHost) Bypasses(a netip.Addr) bool { return g.OnLink(a) }

func (g fakeHost) Candidates() []netip.Addr {
	var out []netip.Addr
	for _, p := range g.addrs {
		out = append(out, p.Addr())
	}
	return out
}

func (g fakeHost) OnLink(a netip.Addr) bool {
	return slices.ContainsFunc(g.addrs, func(p netip.Prefix) bool { return p.Contains(a) })
}

// grants are granted prefixes and their sites.
type grants map[string]string

func (g grants) granted(addr netip.Addr, f func(site string) bool) {
	for prefix, site := range g {
		if netip.MustParsePrefix(prefix).Contains(addr) && !f(site) {
			return
		}
	}
}

func TestEndpointRules(t *testing.T) {
	host := fakeHost{addrs: []netip.Prefix{netip.MustParsePrefix("203.0.113.1/24"), netip.MustParsePrefix("192.168.1.1/24"), netip.MustParsePrefix("10.4.0.2/24")}}
	granted := grants{"192.168.1.0/24": "one", "192.168.2.0/24": "two", "10.4.0.0/16": "two"}
	for _, c := range []struct {
		name, endpoint string
		named          bool // in the configuration or the ticket
		want           bool
	}{
		{"public", "198.51.100.7:17946", false, true},
		{"public over IPv6", "[2001:db8::7]:17946", false, true},
		{"port 0", "198.51.100.7:0", true, false},
		{"unspecified", "0.0.0.0:17946", true, false},
		{"multicast", "[ff02::1]:17946", true, false},
		{"broadcast", "255.255.255.255:17946", true, false},
		{"inside the overlay", "[fd04::9]:17946", true, false},
		{"behind another site", "192.168.2.1:17946", true, false},
		{"uplink inside of what another site was granted", "10.4.0.9:17946", false, true},
		{"next to it, behind a router", "10.4.1.9:17946", true, false},
		{"in the own LAN", "192.168.1.9:17946", false, true},
		{"private, behind a router", "10.20.4.4:17946", false, true},
		{"unique local, behind a router", "[fd20::4]:17946", false, true},
		{"shared by a provider's customers", "100.64.0.9:17946", false, true},
		{"link-local of another link", "169.254.1.1:17946", false, false},
		{"loopback of a host that has more", "127.0.0.1:17946", false, false},
		{"loopback that was named", "127.0.0.1:17946", true, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := rules{
				overlay: netip.MustParsePrefix("fd04::/64"), site: "one", host: host, granted: granted.granted,
			}
			if got := r.usable(netip.MustParseAddrPort(c.endpoint), c.named); got != c.want {
				t.Errorf("usable(%s, %v) = %v, want %v", c.endpoint, c.named, got, c.want)
			}
		})
	}
}

func TestRankPutsFirstWhatOthersCanReach(t *testing.T) {
	var containers []netip.Addr
	for n := range byte(12) {
		containers = append(containers, netip.AddrFrom4([4]byte{172, 18 + n, 0, 1}))
	}
	addrs := func(list ...string) (out []netip.Addr) {
		for _, a := range list {
			out = append(out, netip.MustParseAddr(a))
		}
		return out
	}
	for _, c := range []struct {
		name        string
		named, seen string
		used, local []netip.Addr
		want        []string // what comes first
	}{
		{name: "uplink behind container networks", used: addrs("10.4.0.3"), local: append(slices.Clone(containers), addrs("10.4.0.3")...), want: []string{"10.4.0.3:7", "172.18.0.1:7"}},
		{name: "behind a router", used: addrs("192.168.1.5"), seen: "203.0.113.9:7", local: addrs("10.0.0.1", "192.168.1.5"), want: []string{"192.168.1.5:7", "203.0.113.9:7", "10.0.0.1:7"}},
		{name: "forwarded port", named: "203.0.113.9:9", used: addrs("192.168.1.5"), local: addrs("192.168.1.5"), want: []string{"203.0.113.9:9", "192.168.1.5:7"}},
		{name: "leaves from an address that is not told", used: addrs("192.168.20.1"), local: addrs("10.0.0.1"), want: []string{"10.0.0.1:7"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			parse := func(text string) []netip.AddrPort {
				if text == "" {
					return nil
				}
				return []netip.AddrPort{netip.MustParseAddrPort(text)}
			}
			got := rank(parse(c.named), c.used, parse(c.seen), c.local, 7)
			if len(got) > record.MaxEndpoints {
				t.Errorf("%d endpoints, want at most %d", len(got), record.MaxEndpoints)
			}
			for n, want := range c.want {
				if n >= len(got) || got[n] != netip.MustParseAddrPort(want) {
					t.Fatalf("endpoints %v, want %v first", got, c.want)
				}
			}
		})
	}
}

func TestSourcesToAsksTheKernel(t *testing.T) {
	loopback := netip.MustParseAddr("127.0.0.1")
	if got := sourcesTo(netip.MustParseAddr("127.0.0.9"), loopback, netip.Addr{}); !slices.Equal(got, []netip.Addr{loopback}) {
		t.Errorf("packets to the loopback leave from %v, want %v", got, loopback)
	}
}
