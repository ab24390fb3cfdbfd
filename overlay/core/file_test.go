package core_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func (w *world) export() core.OrganisationFile {
	w.t.Helper()
	f, err := w.meshes[0].Trust().ExportFile(w.t.Context())
	w.must(err)
	return f
}

// applyFile applies a file with consent to its plan.
func (w *world) applyFile(at int, f core.OrganisationFile, opts core.FileOptions) (core.AppliedFile, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	plan, err := w.meshes[at].Trust().PlanFile(ctx, f, opts)
	if err != nil {
		return core.AppliedFile{}, err
	}
	opts.Reviewed = plan.ID
	return w.meshes[at].Trust().ApplyFile(ctx, f, opts)
}

func (w *world) mustApply(at int, f core.OrganisationFile, opts core.FileOptions) []core.Ticket {
	w.t.Helper()
	applied, err := w.applyFile(at, f, opts)
	w.must(err)
	w.until(time.Minute, "the file is carried out", func() bool { return w.meshes[at].Trust().Policy().Applying == "" })
	return applied.Tickets
}

// content is what two files must share to describe the same organisation.
func content(f core.OrganisationFile) string {
	lines := []string{fmt.Sprint(f.DefaultDeny, f.ACL)}
	for _, s := range f.Sites {
		for _, g := range s.Gateways {
			lines = append(lines, fmt.Sprint(s.Name, g.Name, slices.SortedFunc(slices.Values(g.Prefixes), netip.Prefix.Compare), g.Roles()))
		}
		for _, p := range s.Pools {
			lines = append(lines, fmt.Sprint(s.Name, p))
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func poolSite(name, prefix string) core.DeclaredSite {
	return core.DeclaredSite{Name: name, Pools: []core.DeclaredPool{{Name: name, Prefix: netip.MustParsePrefix(prefix), Ephemeral: true}}}
}

func gatewaySite(name, prefix string) core.DeclaredSite {
	return core.DeclaredSite{Name: name,
		Gateways: []core.DeclaredGateway{{Name: "gw-" + name, Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}}}}
}

// randomEdit returns a file with other rules, and with some other grants, gateways and pools. Its prefixes may collide.
func randomEdit(r *rand.Rand, f core.OrganisationFile, onlyAdds bool) core.OrganisationFile {
	f.ACL = fmt.Sprintf("deny from any to any tcp %d\n", 1+r.IntN(60000))
	f.Sites = slices.Clone(f.Sites)
	for range 1 + r.IntN(4) {
		at := r.IntN(len(f.Sites))
		site := &f.Sites[at]
		site.Gateways = slices.Clone(site.Gateways)
		prefix := fmt.Sprintf("10.%d.0.0/%d", 8+2*r.IntN(6), 15+r.IntN(2))
		name := fmt.Sprint("new", r.Uint32())
		switch choice := r.IntN(6); {
		case choice == 0:
			f.Sites = append(f.Sites, gatewaySite(name, prefix))
		case choice == 1:
			f.Sites = append(f.Sites, poolSite(name, prefix))
		case choice == 2 && !onlyAdds && site.Name != "site0":
			f.Sites = slices.Delete(f.Sites, at, at+1)
		case len(site.Gateways) == 0 || onlyAdds && strings.HasPrefix(site.Name, "new"): // that would cancel its ticket
		case choice == 3 && !onlyAdds:
			site.Gateways[0].Prefixes = []netip.Prefix{netip.MustParsePrefix(prefix)}
		case choice == 4:
			site.Gateways[0].Exit = true
		case !slices.ContainsFunc(site.Gateways[0].Prefixes, netip.MustParsePrefix(prefix).Overlaps):
			site.Gateways[0].Prefixes = append(slices.Clip(site.Gateways[0].Prefixes), netip.MustParsePrefix(prefix))
		}
	}
	return f
}

// dyingStore is the disk of a machine that is killed after some writes.
type dyingStore struct {
	*core.MemStore
	writes atomic.Int32 // that are left
	kill   func()
}

func (s *dyingStore) write(write func() error) error {
	left := s.writes.Add(-1)
	if left == -1 {
		s.kill()
	}
	if left < 0 {
		return syscall.EIO
	}
	return write()
}

func (s *dyingStore) Save(name string, b []byte) error {
	return s.write(func() error { return s.MemStore.Save(name, b) })
}

func (s *dyingStore) Delete(name string) error {
	return s.write(func() error { return s.MemStore.Delete(name) })
}

func TestFileIsAppliedWhollyOrNotAtAll(t *testing.T) {
	testwait.Long(t)
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
				r := rand.New(rand.NewPCG(seed, 1))
				outcomes := make(map[string]int)
				for range 16 {
					outcomes[w.killDuringApply(r)]++
				}
				if outcomes["new"] == 0 {
					t.Errorf("no file was applied: %v", outcomes)
				}
				t.Log(outcomes)
			})
		})
	}
}

// killDuringApply applies a random file, kills the issuer after a random number of writes, and says in which state the mesh ends.
func (w *world) killDuringApply(r *rand.Rand) (outcome string) {
	disk := &dyingStore{MemStore: w.stores[0], kill: func() { w.network.Host(underlay(0)).Crash() }}
	disk.writes.Store(1 << 30)
	w.reopen(0, func(c *core.Config) { c.Store = disk })
	time.Sleep(10 * time.Second) // virtual
	before := w.export()
	after := randomEdit(r, before, false)
	if _, err := w.meshes[0].Trust().PlanFile(w.t.Context(), after, core.FileOptions{}); err != nil {
		if _, err := w.meshes[0].Trust().ApplyFile(w.t.Context(), after, core.FileOptions{}); err == nil ||
			content(w.export()) != content(before) {
			w.t.Fatalf("apply does not refuse what plan refuses:\n%s", content(after))
		}
		return "refused"
	}
	disk.writes.Store(r.Int32N(14))
	_, err := w.applyFile(0, after, core.FileOptions{})
	if err != nil && !errors.Is(err, syscall.EIO) {
		w.t.Fatalf("apply refuses what plan accepts: %v", err)
	}
	time.Sleep(time.Duration(r.IntN(3000)) * time.Millisecond) // virtual
	disk.writes.Store(0)
	_ = w.meshes[0].Close() // fails with its disk
	w.start(0)
	want := after
	outcome = "new"
	if err != nil {
		want = before
		outcome = "old"
	}
	w.until(3*time.Minute, "the mesh is in the "+outcome+" state", func() bool { return content(w.export()) == content(want) && w.runs(want) })
	return outcome
}

// runs reports whether the issuer's peers that a file lists have its rules and grants, and whether the others are removed.
func (w *world) runs(f core.OrganisationFile) bool {
	for _, m := range w.meshes {
		self := m.Self()
		at := slices.IndexFunc(f.Sites, func(s core.DeclaredSite) bool { return s.Name == self.Site })
		if at < 0 {
			if self.Excluded == "" {
				return false
			}
			continue
		}
		granted := slices.SortedFunc(slices.Values(f.Sites[at].Gateways[0].Prefixes), netip.Prefix.Compare)
		if m.Trust().Policy().Text != f.ACL || !slices.Equal(self.Granted, granted) {
			return false
		}
	}
	return true
}

func TestRollbackUndoesTheWholeFile(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		r := rand.New(rand.NewPCG(2, 3))
		trial := core.FileOptions{ConfirmWithin: time.Minute}
		before := w.export()
		for round := range 8 {
			f := before
			for range 1 + r.IntN(2) {
				if next := randomEdit(r, f, true); w.applies(next, trial) {
					f = next
				}
			}
			if round%2 == 0 {
				w.restart(0)
			}
			time.Sleep(2 * time.Minute) // virtual
			if got := w.export(); content(got) != content(before) || !w.runs(before) || len(w.meshes[0].Trust().Policy().Signers) != 1 {
				t.Fatalf("after the rollback of\n%s\nthe organisation is\n%s", content(f), content(got))
			}
		}

		f := before
		f.Sites = append(slices.Clone(f.Sites), gatewaySite("joined", "10.99.0.0/24"))
		joined := w.startWith(w.mustApply(0, f, trial)[0])
		time.Sleep(2 * time.Minute) // virtual
		w.excluded(joined, core.ExcludedRemoved)

		f.Issuers = append(slices.Clone(f.Issuers), core.Signer{Gateway: "gw-site1"})
		w.mustApply(0, f, trial)
		if w.meshes[1].Self().Issuer {
			t.Error("an unconfirmed file has appointed an issuer")
		}
		w.must(w.meshes[0].Trust().ConfirmPolicy())
		if got := w.meshes[0].Trust().Policy().Signers; !slices.Equal(got, []string{"gw-site0", "gw-site1"}) {
			t.Errorf("the signers after the confirmation are %v", got)
		}
		f.Sites = f.Sites[:len(f.Sites)-1]
		_, err := w.applyFile(0, f, trial)
		w.refuses(err, "no rollback undoes")
	})
}

// applies applies a file unless its prefixes collide.
func (w *world) applies(f core.OrganisationFile, opts core.FileOptions) bool {
	_, err := w.applyFile(0, f, opts)
	if _, collides := errors.AsType[*core.OverlapError](err); err != nil && !collides {
		w.t.Fatal(err)
	}
	return err == nil
}

func TestNewGrantWaitsUntilTheGatewaysEnforceTheRules(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		ownID, err := trust.ParseGatewayID(w.meshes[2].Self().ID)
		w.must(err)
		w.reopen(2, func(c *core.Config) { c.PolicySigners = []core.GatewayID{ownID} })
		w.mustConverge(4, time.Minute)
		f := w.export()
		f.ACL = "deny from 10.9.0.0/24 to any\n"
		f.Sites[1].Gateways[0].Prefixes = mustPrefixes(t, "10.1.0.0/16", "10.9.0.0/24")
		_, err = w.applyFile(0, f, core.FileOptions{})
		w.must(err)
		w.warns(0, "not wholly applied", "gw-site2")
		w.routesTo("10.9.0.0/24", "", 0, 2, 3)
		w.reopen(2, func(*core.Config) {})
		w.routesTo("10.9.0.0/24", "gw-site1", 0, 2, 3)
	})
}

func TestPoolExistsUntilItIsDeleted(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		without := w.export()
		with := without
		with.Sites = append(slices.Clone(with.Sites), poolSite("ci", "10.9.0.0/24"))
		short := core.FileOptions{TTL: time.Minute}
		runner := w.startWith(w.mustApply(0, with, short)[0])
		time.Sleep(2 * time.Minute) // virtual
		if tickets := w.mustApply(0, with, short); tickets != nil || content(w.export()) != content(with) {
			t.Errorf("after the expiry: %d tickets, and the organisation\n%s", len(tickets), content(w.export()))
		}
		_, err := w.meshes[0].Ticket(core.TicketRequest{Site: "other", Prefixes: mustPrefixes(t, "10.9.0.0/16")})
		w.refuses(err, "overlaps")
		if tickets := w.mustApply(0, with, core.FileOptions{NewTickets: true}); len(tickets) != 1 {
			t.Errorf("%d new tickets", len(tickets))
		}
		w.routesTo("10.9.0.1/32", "ci-1", 1)
		w.mustApply(0, without, short)
		w.routesTo("10.9.0.1/32", "", 0, 1)
		w.awaitEnd(runner, time.Minute)
	})
}

func TestChangedPoolLosesItsMembers(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withPrefix := func(prefix string) func(*core.DeclaredSite) {
		return func(s *core.DeclaredSite) { s.Pools[0].Prefix = netip.MustParsePrefix(prefix) }
	}
	for name, edit := range map[string]func(*core.DeclaredSite){
		"other prefix":    withPrefix("10.10.0.0/24"),
		"narrower prefix": withPrefix("10.9.0.0/25"),
		"wider prefix":    withPrefix("10.9.0.0/23"),
		"no prefix":       func(s *core.DeclaredSite) { s.Pools[0].Prefix = netip.Prefix{} },
		"name":            func(s *core.DeclaredSite) { s.Pools[0].Name = "build" },
		"site":            func(s *core.DeclaredSite) { s.Name = "build" },
		"ephemeral":       func(s *core.DeclaredSite) { s.Pools[0].Ephemeral = true },
		"leaf":            func(s *core.DeclaredSite) { s.Pools[0].Leaf = true },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newIssuer(t)
				defer w.stop()
				f := w.export()
				f.Sites = append(f.Sites, poolSite("ci", "10.9.0.0/24"))
				f.Sites[1].Pools[0].Ephemeral = false
				member := w.startWith(w.mustApply(0, f, core.FileOptions{})[0])
				w.routesTo("10.9.0.1/32", "ci-1", 0)
				if plan := w.planFile(f); plan.NeedsConsent {
					t.Fatalf("the unchanged file revokes %v", plan.RevokedMembers)
				}
				edit(&f.Sites[1])
				if plan := w.planFile(f); len(plan.RevokedMembers) != 1 {
					t.Fatalf("the file revokes %v, want ci-1", plan.RevokedMembers)
				}
				w.mustApply(0, f, core.FileOptions{})
				w.excluded(member, core.ExcludedRemoved)
			})
		})
	}
}

func TestNewPoolTakesOnlyTheMembersWithinItsPrefix(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		f := w.export()
		pool := netip.MustParsePrefix("10.9.0.0/24")
		ticket, err := w.meshes[0].Ticket(core.TicketRequest{Site: "ci", Uses: 2, Pool: pool, TTL: time.Minute})
		w.must(err)
		w.startWith(ticket)
		time.Sleep(2 * time.Minute) // virtual
		f.Sites = append(f.Sites, core.DeclaredSite{Name: "ci"})
		for prefix, want := range map[string]int{"10.9.0.0/24": 0, "10.10.0.0/24": 1} {
			f.Sites[1].Pools = []core.DeclaredPool{{Prefix: netip.MustParsePrefix(prefix)}}
			if plan := w.planFile(f); len(plan.RevokedMembers) != want {
				t.Errorf("a pool with %s revokes %v", prefix, plan.RevokedMembers)
			}
		}
	})
}

func (w *world) planFile(f core.OrganisationFile) core.FilePlan {
	w.t.Helper()
	plan, err := w.meshes[0].Trust().PlanFile(w.t.Context(), f, core.FileOptions{})
	w.must(err)
	return plan
}

func TestUnchangedExportChangesNoConnection(t *testing.T) {
	t.Parallel()
	lan := mustPrefixes(t, "10.9.0.0/24")
	for name, request := range map[string]core.TicketRequest{
		"reusable":            {Uses: 3, Prefixes: lan},
		"ephemeral":           {Uses: 3, Prefixes: lan, Ephemeral: true},
		"pool":                {Uses: 3, Pool: lan[0]},
		"one address of pool": {Pool: lan[0]},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newIssuer(t)
				defer w.stop()
				check := func(when string) {
					f := w.export()
					if plan := w.planFile(f); len(plan.Connections) > 0 {
						t.Errorf("%s: the export changes %v", when, plan.Connections)
					}
					outside := w.meshes[0].Trust().OutsideFile(t.Context())
					if shown := strings.Contains(fmt.Sprint(outside), "10.9.0.0/24"); shown != (request.Prefixes != nil) {
						t.Errorf("%s: the comments are %q", when, outside)
					}
					w.mustApply(0, f, core.FileOptions{})
				}
				request.Site = "ci"
				request.TTL = 2 * time.Minute
				ticket, err := w.meshes[0].Ticket(request)
				w.must(err)
				check("before the join")
				w.startWith(ticket)
				w.mustConverge(2, time.Minute)
				check("after the join")
				time.Sleep(3 * time.Minute) // virtual
				check("after the expiry")
			})
		})
	}
}

func TestStaleFileIsRefusedAtEveryIssuer(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		anna, ben := core.FileOptions{Copy: "anna"}, core.FileOptions{Copy: "ben"}
		f := w.export()
		f.Issuers = append(f.Issuers, core.Signer{Gateway: "gw-site1"})
		f.ACL = "deny from any to any tcp 22\n"
		w.mustApply(0, f, anna)
		stale := f
		f.ACL = "deny from any to any tcp 443\n"
		w.mustApply(0, f, anna)
		if _, err := w.applyFile(1, stale, ben); !errors.Is(err, core.ErrStaleFile) ||
			!strings.Contains(err.Error(), "tcp 22: removed by the file of anna") {
			t.Errorf("the stale file: %v", err)
		}
		f.ACL += "deny from any to any udp\n" // after git pull
		w.mustApply(1, f, ben)

		// A gateway that was revoked gets no ticket from a stale file, and from any other file only with consent.
		_, err := w.issuer(0).Remove("gw-site3")
		w.must(err)
		if _, err := w.applyFile(1, f, ben); !errors.Is(err, core.ErrStaleFile) {
			t.Errorf("the file with a revoked gateway: %v", err)
		}
		f.Base = ""
		if _, err := w.meshes[1].Trust().ApplyFile(t.Context(), f, ben); !errors.Is(err, core.ErrNotReviewed) {
			t.Errorf("that file without a base: %v", err)
		}
	})
}

func TestOldCommitIsStaleAlsoAfterALaterCommitWasApplied(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newIssuer(t)
		defer w.stop()
		anna, ci := core.FileOptions{Copy: "anna"}, core.FileOptions{Copy: "ci"}
		old := w.export()
		old.ACL = "deny from any to any tcp 22\n"
		w.mustApply(0, old, ci)
		head := old
		head.ACL = "deny from any to any tcp 443\n"
		head.Base = w.export().Base
		w.mustApply(0, head, anna)
		head.Base = old.Base
		w.mustApply(0, head, ci)
		if _, err := w.applyFile(0, old, ci); !errors.Is(err, core.ErrStaleFile) {
			t.Errorf("the old commit: %v", err)
		}
		old.Base = w.planFile(old).Base
		w.mustApply(0, old, ci)
	})
}

func TestWinnerOfAPartitionLearnsOfTheDiscardedFile(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		f := w.export()
		f.Issuers = append(f.Issuers, core.Signer{Gateway: "gw-site1"})
		w.mustApply(0, f, core.FileOptions{})
		time.Sleep(time.Minute) // virtual
		w.network.Partition([]netip.Addr{underlay(0), underlay(2)}, []netip.Addr{underlay(1), underlay(3)})
		for at, rule := range []string{"deny from any to any tcp 22\n", "deny from any to any tcp 23\n"} {
			time.Sleep(time.Minute) // virtual
			f.ACL = rule
			w.mustApply(at, f, core.FileOptions{Copy: fmt.Sprint("administrator ", at)})
		}
		w.network.Heal()
		time.Sleep(3 * time.Minute) // virtual
		plan, err := w.meshes[1].Trust().PlanFile(t.Context(), f, core.FileOptions{Copy: "administrator 1"})
		if err != nil || !strings.Contains(plan.Reason, "administrator 0") {
			t.Errorf("the reason to sign is %q, with error %v", plan.Reason, err)
		}
	})
}

// randomAdditions returns a valid file that adds a grant, and some random gateways, grants and pools.
func (w *world) randomAdditions(r *rand.Rand) core.OrganisationFile {
	for {
		f := w.export()
		g := &f.Sites[r.IntN(len(f.Sites))].Gateways[0]
		g.Prefixes = append(g.Prefixes, netip.MustParsePrefix("10.200.0.0/24"))
		f = randomEdit(r, f, true)
		if _, err := w.meshes[0].Trust().PlanFile(w.t.Context(), f, core.FileOptions{}); err == nil {
			return f
		}
	}
}

// Two issuers apply random files without knowing of each other. Afterwards, no grant is left without the rules of its file.
func TestGrantsOfADiscardedFileAreWithdrawn(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for seed := range uint64(4) {
		withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
			r := rand.New(rand.NewPCG(seed, 0))
			f := w.export()
			f.Issuers = append(f.Issuers, core.Signer{Gateway: "gw-site1"})
			w.mustApply(0, f, core.FileOptions{})
			time.Sleep(time.Minute) // virtual
			loser := r.IntN(2)
			files := [2]core.OrganisationFile{w.randomAdditions(r), w.export()}
			files[0].ACL = "deny from any to any tcp 22\n"
			files[1].ACL = "deny from any to any tcp 23\n"
			files[0].Sites = append(files[0].Sites, poolSite("lost", "10.201.0.0/24"), poolSite("shared", "10.202.0.0/24"))
			files[1].Sites = append(files[1].Sites, poolSite("kept", "10.203.0.0/24"), poolSite("shared", "10.202.0.0/24"))

			w.network.Partition([]netip.Addr{underlay(0), underlay(2)}, []netip.Addr{underlay(1), underlay(3)})
			for i, at := range []int{loser, 1 - loser} {
				time.Sleep(time.Minute) // virtual
				w.mustApply(at, files[i], core.FileOptions{Copy: fmt.Sprint("administrator ", at)})
			}
			w.network.Heal()
			time.Sleep(3 * time.Minute) // virtual
			if got, want := content(w.export()), content(files[1]); got != want {
				t.Fatalf("seed %d: the organisation is\n%s\nwant the later file:\n%s", seed, got, want)
			}

			merged := w.export()
			merged.Sites = append(merged.Sites, poolSite("lost", "10.201.0.0/24"))
			w.mustApply(0, merged, core.FileOptions{Copy: "administrator 0"})
			time.Sleep(3 * time.Minute) // virtual
			if got, want := content(w.export()), content(merged); got != want {
				t.Errorf("seed %d: the organisation is\n%s\nwant the merged file:\n%s", seed, got, want)
			}
		})
	}
}

// A file that withdraws a grant waits for the renewal before its rules are signed. Another issuer signs meanwhile.
func TestFileFailsIfOtherRulesComeBeforeItsOwn(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		f := w.export()
		f.Issuers = append(f.Issuers, core.Signer{Gateway: "gw-site1"})
		w.mustApply(0, f, core.FileOptions{})
		time.Sleep(time.Minute) // virtual
		f = w.export()
		f.ACL = "deny from any to any tcp 22\n"
		for _, s := range f.Sites {
			if s.Name == "site3" {
				s.Gateways[0].Prefixes = nil
			}
		}
		plan, err := w.meshes[0].Trust().PlanFile(t.Context(), f, core.FileOptions{})
		w.must(err)
		w.network.Partition([]netip.Addr{underlay(0), underlay(1), underlay(2)}, []netip.Addr{underlay(3)})
		var applying sync.WaitGroup
		applying.Go(func() { _, err = w.meshes[0].Trust().ApplyFile(t.Context(), f, core.FileOptions{Reviewed: plan.ID}) })
		w.until(time.Minute, "the file is committed", func() bool { return w.meshes[0].Trust().Policy().Applying != "" })
		const other = "deny from any to any tcp 23\n"
		w.must(w.meshes[1].Trust().SetPolicy(other))
		applying.Wait()
		w.must(err)
		time.Sleep(time.Minute) // virtual
		if p := w.meshes[0].Trust().Policy(); p.Text != other || !strings.Contains(p.ApplyError, "gw-site1") {
			t.Errorf("the rules are %q, and the error of the file is %q; want the other rules, and their signer", p.Text, p.ApplyError)
		}
	})
}

func TestOnlyTheOwnOrganisationSeesWhatNoFileSets(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		kyoto := w.letKyotoIn()
		for _, i := range []int{1, kyoto} {
			w.must(w.meshes[i].SetACL([]string{"deny from any to any tcp 22"}))
			w.meshes[i].Trust().DescribeAttached(func() []string { return []string{"phone\nanna"} })
		}
		w.mustPolice(0, "allow from site:kyoto-main to any\ndeny from any to any")
		time.Sleep(time.Minute) // virtual
		want := []string{"gw-site1: phone?anna", "gw-site1: local rule 1: deny from any to any tcp 22", "acl: site:kyoto-main is bound to organisation kyoto-u"}
		if got := w.meshes[0].Trust().OutsideFile(t.Context()); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestClosedOrganisationDeniesOthersFromItsFirstPacket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, stores: []*core.MemStore{{}}, meshes: make([]*core.Mesh, 1), network: overlaytest.NewNetwork(overlaytest.Options{})}
		defer w.stop()
		_, err := core.Init(w.stores[0], core.InitRequest{Mesh: "test", Site: "site0", Prefixes: mustPrefixes(t, "10.0.0.0/16")})
		w.must(err)
		w.start(0)
		f := w.export()
		if plan, err := w.meshes[0].Trust().PlanFile(t.Context(), f, core.FileOptions{}); err != nil || plan.Signs || plan.First ||
			plan.NeedsConsent {
			t.Errorf("the first export has the plan %+v, with error %v", plan, err)
		}
		if !f.DefaultDeny || len(f.Imports) > 0 {
			t.Errorf("the first document is %+v", f.Document)
		}
		member := w.letIn(0, "site1", "", "10.1.0.0/16")
		if p := w.meshes[member].Trust().Policy(); !p.DefaultDeny && p.Missing == "" {
			t.Errorf("a new member begins open: %+v", p)
		}
		w.follow("", member)
	})
}

// BenchmarkPlan plans a file that adds all its sites, and a file that then changes one rule for all sites.
func BenchmarkPlan(b *testing.B) {
	for _, sites := range []int{40, 400, 2000} {
		w := newIssuer(b)
		f := w.export()
		for i := range sites {
			f.Sites = append(f.Sites, gatewaySite(fmt.Sprint("x", i), fmt.Sprintf("172.%d.%d.0/24", 16+i>>8, i&0xff)))
		}
		plan := func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				p, err := w.meshes[0].Trust().PlanFile(b.Context(), f, core.FileOptions{})
				if err != nil || len(p.Connections) == 0 || slices.ContainsFunc(p.Warnings, func(w string) bool { return strings.Contains(w, "not complete") }) {
					b.Fatalf("%d connections, warnings %q, error %v", len(p.Connections), p.Warnings, err)
				}
			}
		}
		b.Run(fmt.Sprint("new sites/", sites), plan)
		_, err := w.applyFile(0, f, core.FileOptions{})
		w.must(err)
		f = w.export() // waits until the issuer has carried out the file
		f.ACL = "deny from any to any tcp 22\ntest deny from any to any tcp 22\n"
		b.Run(fmt.Sprint("one rule/", sites), plan)
		w.stop()
	}
}
