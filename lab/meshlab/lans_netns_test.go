//go:build integration

package meshlab_test

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// lanSite is a /24 with a host at .5 and gateways from .1 on. All gateways are in 203.0.113.0/24, numbered from 1.
type lanSite struct {
	host, lan string
	gateways  []string
}

func lanTopology(sites ...lanSite) netlab.Topology {
	addr := func(lan string, n int) []netip.Prefix {
		return []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("%s.%d/24", lan, n))}
	}
	t, n := netlab.Topology{Nets: []netlab.Net{{Name: "wan", Prefixes: addr("203.0.113", 0)}}}, 0
	for _, s := range sites {
		t.Nets = append(t.Nets, netlab.Net{Name: s.host, Prefixes: addr(s.lan, 0)})
		t.Hosts = append(t.Hosts, netlab.HostSpec{
			Name: s.host, Interfaces: []netlab.Iface{{Net: s.host, Name: "eth0", Addrs: addr(s.lan, 5)}}, Gateways: []netip.Addr{addr(s.lan, 1)[0].Addr()},
		})
		for i, name := range s.gateways {
			n++
			t.Hosts = append(t.Hosts, netlab.HostSpec{Name: name, Interfaces: []netlab.Iface{
				{Net: "wan", Name: "wan0", Addrs: addr("203.0.113", n)}, {Net: s.host, Name: "lan0", Addrs: addr(s.lan, i+1)},
			}})
		}
	}
	return t
}

// mustWrite writes a file into the private directory of a host and returns its path.
func mustWrite(t testing.TB, lab *meshlab.Lab, host, name, text string) string {
	t.Helper()
	h := lab.World().Host(host)
	path := filepath.Join(h.Dir(), name)
	if err := h.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

// mustEnrol starts a gateway with a configuration. Host zurich founds the mesh acme. Prefixes are separated by spaces.
func mustEnrol(t testing.TB, lab *meshlab.Lab, host, site, prefixes, config string) {
	const founder = "zurich"
	t.Helper()
	ctx, g := testwait.Context(t), meshlab.Gateway{Host: host, Site: site}
	for p := range strings.FieldsSeq(prefixes) {
		g.Prefixes = append(g.Prefixes, netip.MustParsePrefix(p))
	}
	var ticket string
	var err error
	if host == founder {
		_, err = lab.Init(ctx, "acme", g)
	} else if ticket, err = lab.Ticket(ctx, founder, g, "--gateway", host); err == nil {
		_, err = lab.Join(ctx, host, ticket)
	}
	if err == nil {
		err = lab.Run(ctx, host, "--config", mustWrite(t, lab, host, "meshd.yaml", config))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// mustPrint repeats a command until its output contains want.
func mustPrint(t *testing.T, lab *meshlab.Lab, host, want, command string) {
	t.Helper()
	words := strings.Fields(command)
	testwait.Until(t, func() error {
		out, err := lab.World().Host(host).Command(t.Context(), words[0], words[1:]...).CombinedOutput()
		if strings.Contains(string(out), want) {
			return nil
		}
		return fmt.Errorf("%s on %s: %w\n%s\nwant %q", command, host, err, out, want)
	})
}
