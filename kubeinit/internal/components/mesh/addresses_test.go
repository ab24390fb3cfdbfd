package mesh

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestSSHAddressesBecomeEndpointsAndSeeds(t *testing.T) {
	for _, tt := range []struct {
		ssh    inventory.SSH
		want   string
		public bool
	}{
		{inventory.SSH{Address: "203.0.113.10"}, "203.0.113.10:17946", true},
		{inventory.SSH{Address: "2001:db8::1"}, "[2001:db8::1]:17946", true},
		{inventory.SSH{Address: "B.example.org"}, "b.example.org:17946", true},
		{inventory.SSH{Address: "192.168.1.9"}, "192.168.1.9:17946", false},
		{inventory.SSH{Address: "100.64.0.9"}, "100.64.0.9:17946", false},
		{inventory.SSH{Address: "203.0.113.10", Jump: "b"}, "203.0.113.10:17946", false},
		{inventory.SSH{Address: "b.example.org", Jump: "b"}, "", false},
		{inventory.SSH{Address: "alias"}, "", false},
		{inventory.SSH{Address: "rack.7"}, "", false},
		{inventory.SSH{Address: "127.0.0.1"}, "", false},
	} {
		if got, public := underlayOf(&inventory.Host{SSH: tt.ssh}); got != tt.want || public != tt.public {
			t.Errorf("%+v: got %q, public %t", tt.ssh, got, public)
		}
	}
	c := newCloud(t)
	for i := range 2 * maxSeeds {
		h := inventory.Host{Name: fmt.Sprint("n", i), Site: "nyc", SSH: inventory.SSH{Address: fmt.Sprint("192.0.2.", 1+i*2/3)}}
		c.inv.Hosts = slices.Insert(c.inv.Hosts, 0, h)
	}
	seeds := addressesOf(c.inv, c.inv.Host("b")).seeds
	if seeds[0] != "203.0.113.10:17946" || len(slices.Compact(slices.Sorted(slices.Values(seeds)))) != maxSeeds {
		t.Errorf("seeds %q, want %d different seeds, and the control plane first", seeds, maxSeeds)
	}
}

const endpointOfRelease5 = "# written by kubeinit, and left alone from now on\nendpoints:\n  - \"203.0.113.10:17946\"\n"

// Whatever the file has, the administrator's lines stay, a valid file stays valid, and a second edit changes nothing.
func TestAddressesNeverDamageTheConfiguration(t *testing.T) {
	pieces := []string{
		"port: 17946\n", "seeds: [\"192.0.2.99:1\"]\n", "endpoints: []\n", "log: {level: debug}", "# a comment\n", "---\n", "...\n", "{}\n",
		"  mtu: 1300\n", "  - \"192.0.2.98:1\"\n", journal.Block(addressMark, "seeds:\n  - \"192.0.2.97:17946\"\n"),
	}
	for seed := range uint64(3000) {
		r := rand.New(rand.NewPCG(seed, 0))
		text := []string{"", endpointOfRelease5}[r.IntN(2)]
		for _, i := range r.Perm(len(pieces))[:r.IntN(4)] {
			text += pieces[i]
		}
		a := addresses{
			endpoint: []string{"", "203.0.113.10:17946", "203.0.113.20:17946"}[r.IntN(3)],
			seeds:    []string{"192.0.2.1:17946"}[:r.IntN(2)],
		}
		e := a.edit(text)
		if !e.changesFile {
			continue
		}
		kept := text
		if e.dropsOld {
			kept = strings.TrimPrefix(text, endpointOfRelease5)
		}
		block := ""
		if e.block.Text != "" {
			block = journal.Block(addressMark, e.block.Text)
		}
		edited, _ := journal.PutBlock(kept, addressMark, block)
		after, valid := parseKeys(edited)
		switch {
		case !valid, a.edit(edited).changesFile:
			t.Errorf("seed %d: %q becomes %q, which is invalid or not final", seed, text, edited)
		case e.dropsOld && !slices.Equal(after.endpoints(), []string{"203.0.113.10:17946"}):
			t.Errorf("seed %d: %q becomes %q, with other endpoints", seed, text, edited)
		}
	}
}

func TestMeshdRestartsOnlyIfItNeedsTheNewAddresses(t *testing.T) {
	for _, tt := range []struct {
		name     string
		change   func(*cloud)
		restarts bool
		problem  string // of a, afterwards
	}{
		{"new seed", func(c *cloud) { c.inv.Host("c").SSH.Address = "192.168.1.10" }, false, ""},
		{"new endpoint", func(c *cloud) { c.inv.Host("a").SSH.Address = "203.0.113.20" }, true, ""},
		{"interrupted run", func(c *cloud) { c.machine("a").Put(restartPending, "", 0o600, 0, 0) }, true, ""},
		{"file of 0.5.0", func(c *cloud) { c.machine("a").Put(meshConfig, endpointOfRelease5+"mtu: 1300\n", 0o644, 0, 0) }, false, ""},
		{"own keys", func(c *cloud) { c.machine("a").Put(meshConfig, "seeds: []\nendpoints: []\n", 0o644, 0, 0) }, false, ""},
		{"flow style", func(c *cloud) { c.machine("a").Put(meshConfig, "{mtu: 1300}\n", 0o644, 0, 0) }, false, "can append"},
		{"file of 0.5.0 that may be edited", func(c *cloud) {
			c.machine("a").Put(meshConfig, strings.Replace(endpointOfRelease5, "17946", "4500", 1), 0o644, 0, 0)
		}, false, "has the endpoint 203.0.113.10:4500"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newCloud(t)
			c.mustJoin()
			tt.change(c)
			starts := c.machine("a").Starts("meshd.service")
			steps := Inspect(t.Context(), c.inv, c.hosts).AddressSteps()
			e := &phase.Executor{Hosts: c.hosts}
			p, err := e.Plan(t.Context(), steps)
			if err == nil {
				_, err = e.Apply(t.Context(), steps)
			}
			if restarted := c.machine("a").Starts("meshd.service") > starts; err != nil || restarted != tt.restarts || Restarts(p) != tt.restarts {
				t.Errorf("restarted %t, %v; plan %v", restarted, err, p)
			}
			problems := Inspect(t.Context(), c.inv, map[string]host.Host{"a": c.hosts["a"]}).AddressProblems(t.Context(), "apply")
			if (len(problems) > 0) != (tt.problem != "") || !strings.Contains(fmt.Sprint(problems), tt.problem) {
				t.Errorf("problems %v, want %q", problems, tt.problem)
			}
		})
	}
}
