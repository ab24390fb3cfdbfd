package core_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func (w *world) kyoto() (core.Organisation, core.FirstGateway) {
	return core.Organisation{Name: "kyoto-u", SitePrefix: "kyoto-", Ranges: mustPrefixes(w.t, "10.20.0.0/16")},
		core.FirstGateway{Site: "kyoto-main", Prefixes: mustPrefixes(w.t, "10.20.1.0/24")}
}

func (w *world) oneMore() int {
	w.stores, w.meshes = append(w.stores, new(core.MemStore)), append(w.meshes, nil)
	return len(w.meshes) - 1
}

// openUp gives the organisation of an issuer the default allow, and imports the test's networks from all other organisations.
func (w *world) openUp(at int) {
	w.t.Helper()
	w.must(w.apply(at, core.FileOptions{}, func(d *core.Document) {
		d.DefaultDeny = false
		d.Imports = []core.Import{{Prefix: netip.MustParsePrefix("10.0.0.0/8")}, {Domain: "org"}}
	}))
}

// letKyotoIn adds a second organisation, and opens both organisations to each other.
func (w *world) letKyotoIn() int {
	w.t.Helper()
	o, first := w.kyoto()
	i, ticket := w.oneMore(), w.mustTicket(core.TicketRequest{Site: o.Name, SitePrefix: o.SitePrefix, Prefixes: o.Ranges})
	options := core.JoinOptions{ListenPacket: w.config(i).ListenPacket, First: first}
	_, err := core.Join(w.t.Context(), w.stores[i], ticket, options)
	w.must(err)
	if _, err = core.Join(w.t.Context(), new(core.MemStore), ticket, options); !errors.Is(err, core.ErrTicketUsed) {
		w.t.Errorf("the ticket once more: %v", err)
	}
	w.start(i)
	w.openUp(0)
	w.openUp(i)
	w.routesTo("10.20.1.0/24", "gw-kyoto-main", 0, 1, 2)
	w.routesTo("10.1.0.0/16", "gw-site1", i)
	return i
}

func (w *world) refuses(err error, want string) {
	w.t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		w.t.Errorf("got %v, want %q", err, want)
	}
}

func TestOrganisationIssuesWithinItsBoundsAndAsksNobody(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		kyoto := w.letKyotoIn()
		refused := func(at int, site, sitePrefix, prefix, want string) {
			t.Helper()
			_, err := w.meshes[at].Ticket(core.TicketRequest{Site: site, SitePrefix: sitePrefix, Prefixes: mustPrefixes(t, prefix)})
			w.refuses(err, want)
		}
		refused(kyoto, "osaka", "", "10.20.2.0/24", "begin with")
		refused(kyoto, "kyoto-uji", "", "10.21.0.0/24", "has only")
		refused(kyoto, "sub", "sub-", "10.21.0.0/24", "authority is not here")
		refused(0, "x", "", "10.20.9.0/24", "overlaps range")
		refused(0, "kyoto-x", "", "10.9.0.0/24", "conflicts with the site prefix")
		refused(0, "other", "kyo", "10.9.0.0/24", "conflicts with the site prefix")
		refused(0, "other", "o-", "10.1.0.0/24", "overlaps")
		refused(0, "test", "o-", "10.9.0.0/24", "called like the mesh")
		_, err := w.issuer(kyoto).Remove("gw-site1")
		w.refuses(err, "no gateway")

		w.lose(0)
		w.letIn(kyoto, "kyoto-uji", "site1", "10.20.2.0/24")
		w.routesTo("10.20.2.0/24", "site1", 1, 2)
		if ids, err := w.meshes[2].Resolve("site1"); err != nil || ids[0] != mustID(t, w.meshes[1]) {
			t.Errorf("it draws the name of another's site to itself: %v", err)
		}
		w.startAll(0)
		w.must(w.meshes[0].Trust().RemoveOrganisation(t.Context(), "kyoto-u"))
		w.routesTo("10.20.2.0/24", "", 0, 1, 2, 3)
		refused(0, "kyoto-u", "kyoto-", "10.20.0.0/16", "was removed")
		w.mustTicket(core.TicketRequest{Site: "x", Prefixes: mustPrefixes(t, "10.20.9.0/24")})
	})
}

func TestRecoveryTakesOrganisationsAlong(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, secret core.Secret) {
		kyoto := w.letKyotoIn()
		uji := w.letIn(kyoto, "kyoto-uji", "", "10.20.2.0/24")
		w.startAll()
		_, err := w.meshes[uji].Trust().Recover(t.Context(), core.RecoverRequest{Secret: secret, Stolen: true, Without: []string{"gw-site0"}})
		w.refuses(err, "would have no issuer")
		for _, at := range []int{1, uji} {
			secret = w.mustRecover(at, core.RecoverRequest{Secret: secret, Stolen: true, KeepIssuers: true})
			w.startAll()
		}
		for at, want := range map[int]string{2: "[gw-site0 gw-site1]", kyoto: "[gw-kyoto-main gw-kyoto-uji]"} {
			if got := fmt.Sprint(w.meshes[at].Status().Self.Issuers); got != want {
				t.Errorf("issuers %s, want %s", got, want)
			}
		}
		_, err = w.meshes[uji].Ticket(core.TicketRequest{Site: "osaka"})
		w.refuses(err, "begin with")
	})
}

// signed is a request of a gateway after its way to some authorities.
func (w *world) signed(at int, req core.PaperRequest, keys ...core.AuthorityKey) *core.Paper {
	w.t.Helper()
	p, err := w.meshes[at].Trust().Request(req)
	w.must(err)
	for _, key := range keys {
		p, err = core.ParsePaper(strings.ReplaceAll("She wrote:\n"+p.Text(), "\n", " \r\n> "))
		w.must(err)
		p, err = p.Sign(key)
		w.must(err)
	}
	return p
}

func TestAuthorityWorksFromOffLine(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		kyoto, founder := w.letKyotoIn(), w.meshes[0].Trust()
		key, err := founder.Authority()
		w.must(err)
		w.refuses(founder.KeepAuthority(core.NewAuthorityKey(), false), "not one of the mesh's root CA keys")
		w.must(founder.KeepAuthority(key, false))
		w.refuses(founder.AddIssuer(t.Context(), "gw-site1"), "not here")
		paper := w.signed(1, core.PaperRequest{}, key)
		w.refuses(w.meshes[2].Trust().Install(t.Context(), paper), "not made here")
		w.restart(1)
		w.must(w.meshes[1].Trust().Install(t.Context(), paper))
		w.letIn(1, "new", "", "10.9.0.0/16")
		wider := core.PaperRequest{Organisation: core.Organisation{Ranges: mustPrefixes(t, "10.21.0.0/16")}}
		w.must(w.meshes[kyoto].Trust().Install(t.Context(), w.signed(kyoto, wider, key)))
		w.letIn(kyoto, "kyoto-uji", "", "10.21.0.0/24")
		w.startAll()
		w.must(founder.KeepAuthority(key, true))
		w.must(founder.AddIssuer(t.Context(), "gw-kyoto-uji"))
	})
}

func newEquals(t testing.TB) (w *world, keys []core.AuthorityKey) {
	w = &world{t: t, network: overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})}
	req := core.InitRequest{
		Mesh: "test", Site: "eth-main", Prefixes: mustPrefixes(t, "10.0.0.0/24"),
		Organisation: core.Organisation{Name: "eth", SitePrefix: "eth-", Ranges: mustPrefixes(t, "10.0.0.0/16")},
	}
	for i := range 3 {
		keys = append(keys, core.NewAuthorityKey())
		req.Authorities = append(req.Authorities, keys[i].Public())
	}
	w.oneMore()
	_, err := core.Init(w.stores[0], req)
	w.must(err)
	w.start(0)
	return w, keys
}

func TestTwoOfThreeSignWhatTouchesTheWhole(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, keys := newEquals(t)
		defer w.stop()
		o, first := w.kyoto()
		kyoto := w.oneMore()
		key, err := core.JoinKey(w.stores[kyoto])
		w.must(err)
		paper := w.signed(0, core.PaperRequest{Organisation: o, For: key}, keys[2])
		_, err = core.JoinSigned(w.stores[kyoto], paper, first)
		w.refuses(err, "missing: 1")
		_, err = paper.Sign(keys[2])
		w.refuses(err, "already")
		_, err = paper.Sign(core.NewAuthorityKey())
		w.refuses(err, "not one of the mesh's root CA keys")
		paper, err = paper.Sign(keys[0])
		w.must(err)
		_, err = core.JoinSigned(w.stores[kyoto], paper, first)
		w.must(err)
		w.start(kyoto)
		w.openUp(0)
		w.openUp(kyoto)
		w.startAll()
		w.letIn(kyoto, "kyoto-uji", "", "10.20.2.0/24")
		w.routesTo("10.0.0.0/24", "gw-eth-main", 1, 2)

		// The founder is one among equals.
		w.must(w.meshes[kyoto].Trust().Install(t.Context(),
			w.signed(kyoto, core.PaperRequest{Organisation: paper.Founder, Remove: true}, keys[1:]...)))
		w.routesTo("10.0.0.0/24", "", 1, 2)
	})
}

func FuzzPaper(f *testing.F) {
	w, keys := newEquals(f)
	paper := w.signed(0, core.PaperRequest{}, keys[:2]...)
	w.lose(0)
	f.Add(paper.Text())
	random := rand.New(rand.NewPCG(1, 2))
	for range 50 {
		b := []byte(paper.Text())
		b[random.IntN(len(b))] = b[random.IntN(len(b))]
		f.Add(string(b))
	}
	f.Fuzz(func(t *testing.T, text string) {
		if p, err := core.ParsePaper(text); err == nil && len(p.Signers) > 0 && fmt.Sprint(p.Organisation) != fmt.Sprint(paper.Organisation) {
			t.Errorf("signed for %+v", p.Organisation)
		}
	})
}
