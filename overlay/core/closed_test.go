package core_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// foundOrganisation adds the organisation NAME with the range 10.N.0.0/16, and starts its gateway gw-NAME-main.
func (w *world) foundOrganisation(name string, n int) int {
	w.t.Helper()
	prefixes := mustPrefixes(w.t, fmt.Sprintf("10.%d.0.0/16", n))
	i, ticket := w.oneMore(), w.mustTicket(core.TicketRequest{Site: name, SitePrefix: name + "-", Prefixes: prefixes})
	first := core.FirstGateway{Site: name + "-main", Prefixes: prefixes}
	_, err := core.Join(w.t.Context(), w.stores[i], ticket, core.JoinOptions{ListenPacket: w.config(i).ListenPacket, First: first})
	w.must(err)
	w.start(i)
	return i
}

// admits reports whether gateway at allows TCP from the overlay address of gateway from to its own overlay address.
func (w *world) admits(at, from int) bool {
	w.t.Helper()
	v, err := w.judge(at, w.meshes[from].Status().Self.Overlay.String(), w.meshes[at].Status().Self.Overlay.String())
	w.must(err)
	return v.Allow
}

func TestThreeOrganisationsReachNothingOfEachOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		all := []int{0, w.foundOrganisation("uni", 1), w.foundOrganisation("lab", 2)}
		sites := []string{"site0", "uni-main", "lab-main"}
		for _, i := range all {
			w.reopen(i, func(c *core.Config) {
				c.Device = core.DeviceNetstack
				c.Names.Hosts = []core.HostName{{Name: "nas", Addr: netip.AddrFrom4([4]byte{10, byte(i), 0, 5})}}
			})
			mustGreet(t, w.meshes[i])
		}
		time.Sleep(time.Minute) // virtual
		// reaches returns what one gateway has of another: a route, a connection and a published name.
		reaches := func(from, to int) [3]bool {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			_, errName := w.meshes[from].Lookup(ctx, "nas."+sites[to]+"."+w.meshes[from].DNS().Domain())
			got, _ := greeting(ctx, w.meshes[from], "gw-"+sites[to]+":80")
			return [3]bool{carrier(w.meshes[from], fmt.Sprintf("10.%d.0.0/16", to)) != "", got == "hello", errName == nil}
		}
		for _, from := range all {
			for _, to := range all {
				if from != to && reaches(from, to) != [3]bool{} {
					t.Errorf("%s has a route, a connection and a name of %s: %v", sites[from], sites[to], reaches(from, to))
				}
			}
		}

		w.must(w.meshes[0].Trust().SetPolicy("allow from org:uni to any tcp 80"))
		w.must(w.apply(1, core.FileOptions{}, func(d *core.Document) {
			d.Imports = []core.Import{{Prefix: netip.MustParsePrefix("10.0.0.0/16"), From: "test"}}
		}))
		time.Sleep(time.Minute) // virtual
		if got := reaches(1, 0); got != [3]bool{true, true, true} || reaches(2, 0) != [3]bool{} {
			t.Errorf("with a rule and an import for uni alone, uni has %v, and lab %v", got, reaches(2, 0))
		}
	})
}

// access has the settings between a source and a destination. In the zero value, every step lets the connection pass.
type access struct {
	noRoute, noReturnRoute bool
	defaultDeny            bool
	signed                 string   // the ACL of both organisations
	local                  []string // at the destination
}

// setAccess gives the settings to the destination, which is gateway 0, and to the issuer of the organisation uni.
func (w *world) setAccess(uni int, a access) {
	w.t.Helper()
	imports := func(prefix, from string, isMissing bool) []core.Import {
		if isMissing {
			return nil
		}
		return []core.Import{{Prefix: netip.MustParsePrefix(prefix), From: from}}
	}
	w.must(w.apply(uni, core.FileOptions{}, func(d *core.Document) {
		d.Imports = imports("10.0.0.0/16", "test", a.noRoute)
		d.ACL = a.signed
	}))
	w.must(w.apply(0, core.FileOptions{}, func(d *core.Document) {
		d.Imports = imports("10.2.0.0/16", "uni", a.noReturnRoute)
		d.ACL = a.signed
		d.DefaultDeny = a.defaultDeny
	}))
	w.must(w.meshes[0].SetACL(a.local))
	time.Sleep(time.Minute) // virtual
}

// Each step is tried alone, while the other steps let the connection pass.
func TestManualSaysWhichStepStopsAConnection(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/access.md")
	if err != nil {
		t.Fatal(err)
	}
	steps := map[string]struct{ unset, denying *access }{
		"Route":          {unset: &access{noRoute: true}},
		"Source filter":  {}, // needs a kernel, and is tested in package fw
		"Outbound rules": {unset: &access{}, denying: &access{signed: "outbound deny from any to any"}},
		"Return route":   {unset: &access{noReturnRoute: true}},
		"Local rules":    {unset: &access{}, denying: &access{local: []string{"deny from any to any"}}},
		"Signed rules":   {unset: &access{}, denying: &access{signed: "deny from any to any"}},
		"Default":        {unset: &access{defaultDeny: true}},
		"Host firewall":  {}, // is not ours
	}
	rows := regexp.MustCompile(`(?m)^\| \d\. (.+) \| .+ \| (.+) \| (.+) \|$`).FindAllStringSubmatch(string(page), -1)
	if len(rows) != len(steps) {
		t.Fatalf("the table has %d steps, want %d", len(rows), len(steps))
	}
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		own := w.letIn(0, "site1", "", "10.1.0.0/16")
		uni := w.foundOrganisation("uni", 2)
		for _, i := range []int{0, own, uni} {
			w.reopen(i, func(c *core.Config) { c.Device = core.DeviceNetstack })
		}
		mustGreet(t, w.meshes[0])
		time.Sleep(time.Minute) // virtual
		// try compares the connections from both organisations with their cells.
		try := func(step string, a *access, cells []string, passes func(cell string) bool) {
			if a == nil {
				return
			}
			w.setAccess(uni, *a)
			for column, from := range []int{own, uni} {
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				got, err := greeting(ctx, w.meshes[from], "10.0.0.5:80")
				cancel()
				if (got == "hello") != passes(cells[column]) {
					t.Errorf("%s with %+v: the cell is %q, but gateway %d got %q, %v", step, *a, cells[column], from, got, err)
				}
			}
		}
		for _, row := range rows {
			name, cells := row[1], row[2:]
			step, ok := steps[name]
			if !ok {
				t.Errorf("the table has the unknown step %q", name)
			}
			try(name, step.unset, cells, func(cell string) bool { return cell != "**stops**" })
			try(name, step.denying, cells, func(cell string) bool { return cell == "is skipped" })
		}
	})
}

func TestRemovedIssuerAdmitsNoSite(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		time.Sleep(time.Minute) // virtual
		w.network.Partition([]netip.Addr{underlay(0), underlay(2), underlay(3)}, []netip.Addr{underlay(1), underlay(len(w.meshes))})
		_, err := w.issuer(0).Remove("gw-site1")
		w.must(err)
		w.letIn(1, "late", "", "10.9.0.0/16")
		w.network.Heal()
		time.Sleep(5 * time.Minute) // virtual
		if got := carrier(w.meshes[0], "10.9.0.0/16"); got != "" || !w.audited(2, core.EventIssuer, "is revoked by key") {
			t.Errorf("the route leads to %q, or the key is not revoked", got)
		}
	})
}

func TestIssuerThatKnowsOfItsRemovalRefusesTickets(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		request := core.TicketRequest{Site: "late", Prefixes: mustPrefixes(t, "10.9.0.0/16")}
		ticket, err := w.meshes[1].Ticket(request)
		w.must(err)
		_, err = w.issuer(0).Remove("gw-site1")
		w.must(err)
		time.Sleep(time.Minute) // virtual
		i := w.oneMore()
		if _, err := w.join(i, w.stores[i], ticket); err == nil || !strings.Contains(err.Error(), "was removed") {
			t.Errorf("the join: got %v, want a refusal that names the removal", err)
		}
		request = core.TicketRequest{Site: "later", Prefixes: mustPrefixes(t, "10.10.0.0/16")}
		if _, err := w.meshes[1].Ticket(request); err == nil || !strings.Contains(err.Error(), "was removed") {
			t.Errorf("a new ticket: got %v, want a refusal that names the removal", err)
		}
	})
}

// The remaining issuer has the earlier certificates of the members, so it answers their probes, and yet refuses their streams.
func TestMembersThatARemovedIssuerHasRenewedReturn(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		time.Sleep(time.Minute) // virtual
		w.network.Partition([]netip.Addr{underlay(0)}, []netip.Addr{underlay(1), underlay(2), underlay(3)})
		_, err := w.issuer(0).Remove("gw-site1")
		w.must(err)
		w.liveFor(16, 0, 1, 2, 3)
		w.network.Heal()
		for _, i := range []int{2, 3} {
			w.until(5*time.Minute, "the member knows that the key is revoked", func() bool {
				return slices.Equal(w.meshes[i].Trust().Policy().Signers, []string{"gw-site0"})
			})
			w.routesTo(fmt.Sprintf("10.%d.0.0/16", i), fmt.Sprint("gw-site", i), 0)
		}
	})
}

// upgradedWorld starts some gateways of a mesh that has no document. Gateways 0 and 1 are its issuers.
func upgradedWorld(t *testing.T, gateways ...int) *world {
	w, _ := savedWorld(t, releasedState(t, "0.4.0"))
	for _, i := range gateways {
		w.start(i)
	}
	time.Sleep(2 * time.Minute) // virtual
	return w
}

const upgradedACL = "deny from any to any tcp 23\n" +
	"# These organisations could connect before this organisation was closed.\nallow from org:kyoto-u to any\n"

func (w *world) wantUpgraded(acl string, signers ...string) {
	w.t.Helper()
	w.follow(acl, 0, 1, 2)
	for i := range 3 {
		if p := w.meshes[i].Trust().Policy(); !slices.Equal(p.Signers, signers) || p.Conflict != "" {
			w.t.Errorf("gateway %d has the signers %v and the conflict %q", i, p.Signers, p.Conflict)
		}
	}
	want := []core.Import{{Prefix: netip.MustParsePrefix("10.20.0.0/16"), From: "kyoto-u"}}
	if got := w.export().Imports; !slices.Equal(got, want) {
		w.t.Errorf("the imports are %v", got)
	}
}

func TestUpgradeKeepsTheReachAndGivesALaterOrganisationNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := upgradedWorld(t, 0, 1, 2) // both issuers at once
		defer w.stop()
		w.wantUpgraded(upgradedACL, "gw-site0", "gw-site1")
		later := w.foundOrganisation("later", 40)
		time.Sleep(time.Minute) // virtual
		if w.admits(2, later) || carrier(w.meshes[2], "10.40.0.0/16") != "" {
			t.Error("a later organisation is admitted or imported")
		}
	})
}

func TestIssuerThatUpgradesApartDiscardsNoRules(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := upgradedWorld(t, 0, 2)
		defer w.stop()
		backup := w.stores[1].Clone()
		w.start(1)
		time.Sleep(time.Minute) // virtual
		w.lose(1)
		w.stores[1] = backup // as if it had been off, but its peers know it as upgraded
		const stricter = "deny from any to any tcp 22\n"
		w.must(w.meshes[0].Trust().SetPolicy(stricter))
		w.network.Partition([]netip.Addr{underlay(0), underlay(2)}, []netip.Addr{underlay(1)})
		time.Sleep(time.Hour) // virtual
		w.start(1)
		w.follow(upgradedACL, 1)
		w.network.Heal()
		time.Sleep(5 * time.Minute) // virtual
		w.wantUpgraded(stricter, "gw-site0", "gw-site1")
	})
}

func TestUpgradeOpensNoStrictGateway(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := upgradedWorld(t)
		defer w.stop()
		w.startStrict(2)
		w.start(1)
		time.Sleep(2 * time.Minute) // virtual
		w.start(0)
		w.until(5*time.Minute, "the strict gateway has the document", func() bool { return w.meshes[2].Trust().Policy().DefaultDeny })
		const open = "closed.\nallow from org:kyoto-u to internet\nallow from org:kyoto-u to site:app\n" +
			"allow from org:kyoto-u to site:site0\nallow from org:kyoto-u to site:site1\n" +
			"allow from org:kyoto-u to site:site3\nallow from org:kyoto-u to site:site9\n"
		if text := w.meshes[2].Trust().Policy().Text; !strings.HasSuffix(text, open) {
			t.Errorf("the ACL is %q", text)
		}
	})
}

func TestUpgradeCopiesTheLocalAllowRulesOfAStrictGateway(t *testing.T) {
	t.Parallel()
	for want, isDown := range map[string]bool{
		"\nallow from org:kyoto-u to site:site2 tcp 22\n":             false,
		"\n# Copy the local allow rules of gw-site2 to this place.\n": true,
	} {
		synctest.Test(t, func(t *testing.T) {
			w := upgradedWorld(t)
			defer w.stop()
			w.startStrict(2, "deny from any to any tcp 25", "allow from any to any tcp 22")
			w.start(1)                  // learns the record of the strict gateway, and leaves the document to the older issuer
			time.Sleep(2 * time.Minute) // virtual
			if p := w.meshes[1].Trust().Policy(); p.DefaultDeny {
				t.Errorf("the younger issuer has signed %+v", p)
			}
			if isDown {
				w.lose(2)
			}
			w.start(0)
			w.until(5*time.Minute, "the default is deny", func() bool { return w.meshes[1].Trust().Policy().DefaultDeny })
			if text := w.meshes[1].Trust().Policy().Text; !strings.HasSuffix(text, want) {
				t.Errorf("the ACL is %q, want %q at its end", text, want)
			}
		})
	}
}

// An organisation that joined before the document is signed would count as present, and keep its access.
func TestNoOrganisationIsInvitedBeforeTheDocumentIsSigned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := upgradedWorld(t)
		defer w.stop()
		w.startStrict(2, "allow from any to any tcp 22")
		w.start(1)
		time.Sleep(2 * time.Minute) // virtual
		w.lose(2)
		w.start(0)
		time.Sleep(20 * time.Second) // virtual; the issuer still waits for the local rules
		request := core.TicketRequest{Site: "later", SitePrefix: "later-", Prefixes: mustPrefixes(t, "10.40.0.0/16")}
		if _, err := w.meshes[0].Ticket(request); !errors.Is(err, core.ErrTicketRequest) || !strings.Contains(err.Error(), "local rules") {
			t.Errorf("a ticket without a document: got %v, want a refusal with the reason", err)
		}
	})
}

func TestStoppedIssuerInvitesNoOrganisationBeforeTheDocumentIsSigned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := upgradedWorld(t)
		defer w.stop()
		request := core.TicketRequest{Site: "later", SitePrefix: "later-", Prefixes: mustPrefixes(t, "10.40.0.0/16")}
		seeds := []netip.AddrPort{endpoint(0)}
		if _, err := core.NewTicket(w.stores[0], request, seeds); !errors.Is(err, core.ErrTicketRequest) {
			t.Fatalf("a ticket without a document: got %v, want a refusal", err)
		}
		w.start(0)
		time.Sleep(2 * time.Minute) // virtual
		w.lose(0)
		if _, err := core.NewTicket(w.stores[0], request, seeds); err != nil {
			t.Errorf("a ticket with the document: %v", err)
		}
	})
}

func TestOrganisationThatIsInvitedAtTheUpgradeGetsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := upgradedWorld(t)
		defer w.stop()
		w.start(0)
		later := w.foundOrganisation("later", 40)
		time.Sleep(2 * time.Minute) // virtual
		if w.admits(0, later) || carrier(w.meshes[0], "10.40.0.0/16") != "" {
			t.Error("the organisation is admitted or imported")
		}
	})
}

func (w *world) startStrict(i int, acl ...string) {
	cfg := w.config(i)
	cfg.ACL = acl
	cfg.Strict = true
	m, err := core.Open(w.t.Context(), cfg)
	w.must(err)
	w.meshes[i] = m
}
