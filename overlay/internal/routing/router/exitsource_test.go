package router

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

func TestExitIsBlamedOnlyWithoutRepliesAndWithADoubtfulSource(t *testing.T) {
	t.Parallel()
	uplinkWith := func(prefixes ...string) hostnet.Facts {
		uplink := hostnet.Interface{Name: "wan0", Up: true}
		for _, p := range prefixes {
			uplink.Addresses = append(uplink.Addresses, hostnet.Address{Prefix: netip.MustParsePrefix(p)})
		}
		return hostnet.Facts{Interfaces: []hostnet.Interface{uplink}}
	}
	const current, second, former, neighbour, routed = "203.0.113.2", "203.0.113.3", "192.0.2.7", "203.0.113.4", "192.0.2.200"
	for name, c := range map[string]struct {
		source  string
		servers byte
		replies bool // each reading has a new connection with a reply
		want    string
	}{
		"a former address":              {former, 1, false, "warning"},
		"a former address that works":   {former, 5, true, ""},
		"the address of a neighbour":    {neighbour, 1, false, "warning"},
		"a routed address":              {routed, 1, false, "note"},
		"a routed address without luck": {routed, silentDestinations, false, "warning"},
		"an address that lingers":       {second, 1, false, "warning"},
		"silent servers":                {current, 5, false, "note"},
		"a busy exit":                   {current, 5, true, ""},
		"an idle exit":                  {current, 0, false, ""},
	} {
		w := exitSourceWatch{routeTo: func(_, _ netip.Addr) (hostnet.HostRoute, error) {
			return hostnet.HostRoute{Interface: "wan0", Source: netip.MustParseAddr(current)}, nil
		}}
		w.begin(uplinkWith(former + "/24"))
		facts := uplinkWith(second+"/29", current+"/29")
		var found []finding.Finding
		for reading := range uint16(4) {
			w.begin(facts)
			connection := hostnet.Connection{NATFrom: netip.MustParseAddr(c.source), To: internetHost, Protocol: protocolTCP}
			w.add(connection) // it had its replies long ago
			if c.replies {
				connection.FromPort = 1 + reading
				w.add(connection)
			}
			for server := range c.servers {
				to := netip.AddrFrom4([4]byte{198, 51, 100, 10 + server})
				w.add(hostnet.Connection{NATFrom: connection.NATFrom, To: to, Protocol: protocolTCP, Unreplied: true})
			}
			found = w.end(facts)
		}
		got := ""
		for _, f := range found {
			got += map[bool]string{true: "note", false: "warning"}[f.Note]
		}
		if got != c.want {
			t.Errorf("%s: %v, want %q", name, found, c.want)
		}
	}
}
