package engine

import (
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestExitIsAGatewayOfTheChosenSiteThatOffersIt(t *testing.T) {
	exit := func(n byte, name string, priority uint16) Announcement {
		a := gateway(n, name, "192.168.1.0/24")
		a.Exit, a.Routes[0].Priority = site.ExitFor(prefix("0.0.0.0/0")), priority
		return a
	}
	dual, blocked := exit(1, "hq", 9), exit(1, "hq", drainedPriority+1)
	dual.Exit |= site.IPv6
	blocked.Routes = append(blocked.Routes, meshtypes.Route{Prefix: prefix("fd01::/64")})
	dc := gateway(3, "dc", "192.168.3.0/24")
	dc.Exit = site.IPv4
	foreign := exit(1, "hq", 0)
	foreign.Org = "other"
	for name, c := range map[string]struct {
		others []Announcement
		dead   byte
		want   string
	}{
		"preferred":            {others: []Announcement{exit(1, "hq", 9), exit(2, "hq", 1)}, want: "hq-c"},
		"standby":              {others: []Announcement{exit(1, "hq", 9), exit(2, "hq", 1)}, dead: 2, want: "hq-b"},
		"more families":        {others: []Announcement{dual, exit(2, "hq", 1)}, want: "hq-b"},
		"yields for IPv4":      {others: []Announcement{blocked, exit(2, "hq", 1)}, want: "hq-c"},
		"first site":           {others: []Announcement{dc, exit(2, "hq", 9)}, want: "hq-c"},
		"first site is down":   {others: []Announcement{dc, exit(2, "hq", 9)}, dead: 2, want: "dc-d"},
		"first site yields":    {others: []Announcement{dc, blocked}, want: "dc-d"},
		"last resort":          {others: []Announcement{dc, blocked}, dead: 3, want: "hq-b"},
		"no offer":             {others: []Announcement{gateway(1, "hq", "192.168.1.0/24")}},
		"another site":         {others: []Announcement{exit(1, "lima", 0)}},
		"another organisation": {others: []Announcement{foreign}},
	} {
		in := observed(c.others...)
		in.ExitNodes = []site.ID{{Name: "hq"}, {Name: "dc"}}
		in.Alive[gateway(c.dead, "").ID] = false
		if got := Compute(in).Exit; got.Name != c.want || (c.want == "") != (got.Prefixes == nil) || (c.want == "") == (got.Trouble() == "") {
			t.Errorf("%s: %+v, want gateway %q", name, got, c.want)
		}
	}

	silent := gateway(2, "campus", "198.51.100.0/24")
	silent.Routes = nil
	in := observed(exit(1, "hq", 0), silent)
	in.ExitNodes = []site.ID{{Name: "hq"}}
	allowed := Compute(in).Exit.Prefixes
	for addr, want := range map[string]bool{
		"203.0.113.1/32": true, "198.51.100.1/32": false, "10.1.2.3/32": false, "169.254.1.1/32": false, "2001:db8::1/128": false,
	} {
		if got := cidr.CoveredBy(prefix(addr), allowed); got != want {
			t.Errorf("the exit may send from %s: %v, want %v", addr, got, want)
		}
	}
}

func TestUnknownFallbackExitIsAFault(t *testing.T) {
	hq := gateway(1, "hq", "192.168.1.0/24")
	hq.Exit = site.IPv4
	in := observed(hq)
	in.ExitNodes = []site.ID{{Name: "hq"}, {Name: "typo"}}
	if got := Compute(in).Exit; got.Trouble() != "" || len(got.Faults) != 1 || got.Faults[0] != (ExitFault{Cause: ExitUnknown, Entry: 1}) {
		t.Errorf("got %+v", got)
	}
}
