package preflight

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
)

// slowHost is a host on which the n-th command from 1 hangs, even after its context has ended.
type slowHost struct {
	testHost
	hangs int
	err   error // of all commands
	runs  int
}

func (h *slowHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	if h.runs++; h.runs == h.hangs {
		<-ctx.Done()
		time.Sleep(10 * time.Second) // in virtual time: what killing a command takes
		return host.Output{}, ctx.Err()
	}
	if c.Stdin != nil {
		if _, err := io.Copy(io.Discard, c.Stdin); err != nil {
			return host.Output{}, err
		}
	}
	return host.Output{}, h.err
}

func TestReachNamesTheDirectionOfABlackHole(t *testing.T) {
	for _, tt := range []struct {
		hangs int
		took  time.Duration
		check func(error) bool
	}{
		{0, 0, func(err error) bool { return err == nil }},
		{1, reachWait, func(err error) bool { return errors.Is(err, errNoAnswer) }},
		{2, stallWait, func(err error) bool { s, ok := errors.AsType[*StallError](err); return ok && !s.Back }},
		{3, stallWait, func(err error) bool { s, ok := errors.AsType[*StallError](err); return ok && s.Back }},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := Reach(t.Context(), &slowHost{testHost: testHost{name: "h"}, hangs: tt.hangs})
			if !tt.check(err) || time.Since(began) != tt.took {
				t.Errorf("command %d hangs: %v after %s, want it after %s", tt.hangs, err, time.Since(began), tt.took)
			}
			time.Sleep(time.Minute) // in virtual time, until the command has ended
		})
	}
	late := &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	if err := Reach(t.Context(), &slowHost{err: fmt.Errorf("connect: %w", late)}); !errors.Is(err, errNoAnswer) || errors.Is(err, late) {
		t.Errorf("a dial that ends with its context: %v", err)
	}
	refused := errors.New("connect to 192.0.2.1:22: connection refused")
	if err := Reach(t.Context(), &slowHost{err: refused}); !errors.Is(err, refused) {
		t.Errorf("got %v, want %v", err, refused)
	}
}

func TestUnusableHostsHaveCauseAndFix(t *testing.T) {
	key := host.KeyError{Address: "192.168.20.101", Fingerprint: "ssh-ed25519 SHA256:abc", Fix: "ssh-keyscan 192.168.20.101 >> known"}
	changed, revoked := key, key
	changed.Known, revoked.Revoked, revoked.Fix = "known:3", true, ""
	for _, tt := range []struct {
		err           error
		sudo          bool
		id, text, fix string
	}{
		{fmt.Errorf("node01: %w", &key), false, "host-key-unknown", "no key of 192.168.20.101 is known", "ssh-keyscan 192.168.20.101 >> known   # after comparing"},
		{fmt.Errorf("node01: %w", &changed), false, "host-key-changed", "known:3 has another one", "only if the machine was reinstalled"},
		{fmt.Errorf("node01: %w", &revoked), false, "host-key-changed", "which is revoked", "find out which machine answers at that address"},
		{errors.New("node01: user root at 192.168.20.101:22 accepts none of the SSH keys; put one"), false, "host-login", "refuses the SSH login", "ssh-copy-id ops@192.168.20.101"},
		{errors.New("node01: sudo asks user ops for a password"), true, "host-sudo", "sudo asks user ops for a password", "ops ALL=(ALL) NOPASSWD: ALL"},
		{&StallError{Host: "node01"}, false, "host-stalled", "large packets to the host are dropped", "ping -M do -s 1372 192.168.20.101"},
		{&StallError{Host: "node01", Back: true}, false, "host-stalled", "large packets from the host are dropped", "ping -M do"},
		{fmt.Errorf("%w in 10s", errNoAnswer), false, "host-unreachable", "no answer in 10s", "ssh ops@192.168.20.101 true"},
		{errors.New("something\x1b[31m else"), false, "host-unreachable", "something[31m else", "ssh ops@192.168.20.101 true"},
	} {
		inv := preflighttest.Inventory()
		h := inv.Host("node01")
		h.SSH.User, h.SSH.Sudo = "ops", tt.sudo
		r := cleanReport(inv)
		*r.Host("node01") = HostReport{Name: "node01", Site: "s20"}
		r.Host("node01").setError(tt.err, h)
		for i := range r.Pairs {
			if p := &r.Pairs[i]; p.From == "node01" || p.To == "node01" {
				*p = Pair{From: p.From, To: p.To, Hops: -1, Error: "no agent runs on node01"}
			}
		}
		got := Findings(r, inv)
		if len(got) != 1 || got[0].ID.String() != tt.id || !strings.Contains(got[0].Text, tt.text) || !strings.Contains(got[0].Fix, tt.fix) ||
			strings.Contains(got[0].Text, "node01: node01") {
			t.Errorf("%v: %s", tt.err, mustJSON(t, got))
		}
	}
}

// lose makes a host one that does not answer.
func (x *scenario) lose(names ...string) {
	for _, name := range names {
		r := x.r.Host(name)
		*r = HostReport{Name: name, Site: r.Site}
		r.setError(fmt.Errorf("%w in 10s", errNoAnswer), x.inv.Host(name))
		x.both(name, "*", func(p *Pair) { *p = Pair{From: p.From, To: p.To, Hops: -1, Error: "no agent runs on " + name} })
	}
}

func TestSiteOfWhichNothingAnswersIsOneFinding(t *testing.T) {
	inv := preflighttest.Inventory()
	x := &scenario{inv, cleanReport(inv)}
	x.lose("gw30", "node03", "node04")
	for _, g := range []string{"gw10", "gw20"} {
		x.facts(g).Mesh.Peers[1].State = "unreachable"
	}
	got := Findings(x.r, inv)
	if len(got) != 1 || got[0].ID != check.SiteUnreachable || !cmp.Equal(got[0].Hosts, []string{"gw30", "node03", "node04"}) ||
		!strings.Contains(got[0].Text, "in the mesh it is unreachable from gw10 and gw20: no answer in 10s") || !strings.Contains(got[0].Fix, "on gw10: meshd ping gw30") {
		t.Errorf("a lost site: %s", mustJSON(t, got))
	}

	x = &scenario{inv, cleanReport(inv)} // one host of it answers
	x.lose("node03", "node04")
	if got := Findings(x.r, inv); len(got) != 2 || got[0].ID != check.HostUnreachable || got[1].ID != check.HostUnreachable {
		t.Errorf("two lost hosts: %s", mustJSON(t, got))
	}

	x = &scenario{inv, cleanReport(inv)} // nothing answers: it is not the sites
	for i := range inv.Hosts {
		x.lose(inv.Hosts[i].Name)
	}
	if got := Findings(x.r, inv); len(got) != len(inv.Hosts) || got[0].ID != check.HostUnreachable {
		t.Errorf("all hosts lost: %s", mustJSON(t, got))
	}
}

func TestRunTakesWhyHostsAreAwayAndWithoutAgent(t *testing.T) {
	inv, hosts := loopback(3, 1)
	o := testOptions(t)
	delete(hosts, "h01")
	o.Unreachable = map[string]error{"h01": fmt.Errorf("h01: %w", &StallError{Host: "h01"})}
	o.NoAgent = map[string]error{"h02": errors.New("upload kubeinit: h02: disk full")}
	r := mustRunAll(t, inv, hosts, o)
	if h := r.Host("h01"); h.Reason != ReasonStalled || h.Facts != nil {
		t.Errorf("%+v", h)
	}
	if h := r.Host("h02"); !h.NoAgent || h.AgentError != "upload kubeinit: disk full" || h.Facts == nil {
		t.Errorf("%+v", h)
	}
	if h := r.Host("h00"); h.Agent == nil {
		t.Errorf("%+v", h)
	}
}

func TestWhatSeveralHostsHaveIsOneFinding(t *testing.T) {
	inv := preflighttest.Inventory()
	x := &scenario{inv, cleanReport(inv)}
	for _, name := range []string{"node02", "master01", "node04"} {
		x.facts(name).Versions["kubelet"] = "1.36.4"
	}
	x.facts("node03").Versions["kubelet"] = "1.35.0"
	got := Findings(x.r, inv)
	if len(got) != 2 || !cmp.Equal(got[0].Hosts, []string{"master01", "node02", "node04"}) ||
		got[0].Text != "master01 has kubelet 1.36.4, and the inventory says 1.37 (also node02 and node04)" ||
		!strings.HasPrefix(got[0].Fix, "on master01, node02 and node04: apt-get install kubelet=1.37.*") ||
		!cmp.Equal(got[1].Hosts, []string{"node03"}) {
		t.Errorf("%s", mustJSON(t, got))
	}
}

func TestInventoryFindingsHaveCauseAndFix(t *testing.T) {
	got := InventoryFindings(inventory.Faults{
		{File: "c.yaml", Line: 3, Field: "hosts[1].nodeIP", Problem: "is\nnothing", Want: "an address"}, {File: "c.yaml", Problem: "is empty"},
	})
	want := []Finding{
		{ID: check.Inventory, Severity: SeverityError, Text: "c.yaml:3: hosts[1].nodeIP: isnothing", Fix: "in line 3 of c.yaml: an address"},
		{ID: check.Inventory, Severity: SeverityError, Text: "c.yaml: is empty", Fix: "correct c.yaml"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestSiteOfOneHostIsNamedByIt(t *testing.T) {
	inv := preflighttest.Inventory()
	inv.Hosts = slices.DeleteFunc(inv.Hosts, func(h inventory.Host) bool { return h.Name == "node04" })
	for _, tt := range []struct {
		inject      func(x *scenario)
		hosts, text string
	}{
		{func(x *scenario) { x.pairs("s10", "node03", setPort(10250, probe.PortFiltered)) }, "node03", "from site s10 to node03"},
		{func(x *scenario) { x.pairs("node03", "*", setLoss(150)) }, "node03", "from node03 to all other sites"},
		{func(x *scenario) { x.both("s20", "node03", setLoss(150)) }, "node03", "between node03 and site s20"},
		{func(x *scenario) { x.both("node01", "node03", setLoss(150)) }, "node01,node03", "between node01 and node03"},
	} {
		x := &scenario{inv, cleanReport(inv)}
		tt.inject(x)
		got := Findings(x.r, inv)
		if len(got) != 1 || strings.Join(got[0].Hosts, ",") != tt.hosts || !strings.Contains(got[0].Text, tt.text) {
			t.Errorf("want %s, %q: %s", tt.hosts, tt.text, mustJSON(t, got))
		}
	}
}

func TestSkippedHostsAndSitesCauseNoFindings(t *testing.T) {
	inv := preflighttest.Inventory()
	x := &scenario{inv, cleanReport(inv)}
	skipped := []string{"gw30", "node03", "node04", "node01"}
	x.lose(skipped...)
	for _, name := range skipped {
		x.r.Host(name).setError(ErrSkipped, inv.Host(name))
	}
	for _, g := range []string{"gw10", "gw20"} {
		x.facts(g).Mesh.Peers[1].State = "unreachable"
	}
	if got := Findings(x.r, inv); len(got) != 0 {
		t.Errorf("%s", mustJSON(t, got))
	}
}
