//go:build integration

package meshlab_test

import (
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/netlab"
	"github.com/planetmesh/planetmesh/internal/netlab/meshlab"
)

// The commands of docs/trust.md, while packets go from a to b.
func TestDrillAfterTheTheftOfTheFounder(t *testing.T) {
	t.Parallel()
	ctx := within(t, 2*time.Minute)
	lab, err := meshlab.StartInternet(ctx, meshd, meshlab.Site{Name: "old"}, meshlab.Site{Name: "a"}, meshlab.Site{Name: "b"})
	w := internet{lab, t}
	w.must(err)
	defer w.Close()
	says := func(host, stdin, command, want string) string {
		t.Helper()
		c := w.World().Host(host).Command(ctx, meshd, strings.Fields(command)...)
		c.Stdin = strings.NewReader(stdin)
		out, err := c.CombinedOutput()
		if t.Logf("%s$ meshd %s\n%s", host, command, out); !strings.Contains(string(out), want) {
			t.Fatalf("%v; want %q\n%v", err, want, w.Logs())
		}
		return strings.TrimSpace(string(out))
	}
	secret := regexp.MustCompile(`\n  \S{43}\n`).FindString(says("gw-old", "", "init --state state --mesh planet --site old --prefix 10.0.1.0/24", "issuer add"))
	w.must(w.Run(ctx, "gw-old"))
	for site, prefix := range map[string]string{"a": "10.0.2.0/24", "b": "10.0.3.0/24"} {
		g := meshlab.Gateway{Host: "gw-" + site, Site: site, Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}}
		w.must(w.Add(ctx, "gw-old", g, "--for", says(g.Host, "", "key --state state", "=")))
	}
	_, _, err = w.WaitFull(ctx, netlab.PingOptions{}, nil)
	w.must(err)
	w.losesNothing(ctx, "new issuers and a new authority", func() {
		says("gw-b", "", "status", "gw-old alone")
		says("gw-old", "", "issuer add gw-a", "nothing was changed")
		says("gw-old", "", "issuer add gw-a --yes", "issuers: gw-a, gw-old")
		says("gw-a", "", "remove gw-old --stolen --yes", "meshd recover --stolen --without gw-old")
		says("gw-a", "\ufeffOur secret:"+strings.ReplaceAll(secret, "\n", " \r\n"), "recover --stolen --without gw-old --yes", "2 of 2 members have followed")
		says("gw-a", "", "issuer add gw-b --yes", "issuers: gw-a, gw-b")
		says("gw-a", "", "ticket --gateway gw-b --prefix 10.0.1.0/24", "has its certificate")
		says("gw-b", "", "grants release gw-b 10.0.1.0/24 --yes", "has now [10.0.3.0/24]")
	})
	says("gw-b", "", "replace gw-a", "is up now")
	says("gw-a", "", "leave --yes", "it has left")
	says("gw-a", "", "status", "removed from the mesh")
	says("gw-b", "", "leave --yes", "no other issuer")
	says("gw-b", "", "events --since 1h", "it has left")
}
