//go:build integration && monitoring

package monitor

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/browser"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/statuspage"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/planet"
)

const pageURL = "http://localhost:9946/"

var traffic = flag.Duration("traffic", time.Second, "how long data is sent before the screenshots of nine gateways; use 5m for the README")

func TestPageFollowsALinkThatIsCutAndHealed(t *testing.T) {
	w := newMesh(t, meshlab.Site{Name: "zurich", Args: []string{"--metrics", "9946"}}, meshlab.Site{Name: "kyoto"},
		meshlab.Site{Name: "lagos", Link: netlab.Link{Delay: 20 * time.Millisecond}})
	b := browser.Open(t, w.First(), pageURL)
	healthy := func() {
		t.Helper()
		b.AwaitText("#health", "^All peers up")
		b.Await("$$('#graph .edge.direct').length === 3 && $$('#matrix .cells text').length === 6 && !$('#matrix .cell-down') && !$('#routes .down')")
	}
	healthy()

	b.TabTo("#matrix")
	b.Press("ArrowRight") // kyoto, lagos, zurich
	b.AwaitText("#readout", `^gw-kyoto → gw-lagos: [\d.]+ ms, [\d.]+ % loss, direct`)
	b.TabTo("#peers button")
	b.Press("Enter")
	b.AwaitText("#history-note", "^gw-kyoto")
	b.Press("Escape")
	b.AwaitText("#history-note", "^all peers")

	setUplink(t, w, "gw-lagos", netlab.Cut)
	b.AwaitText("#health", "^Down: site lagos$")
	b.Await("document.title.startsWith('Down: site lagos')")
	b.AwaitText("#verdict", `^Not healthy: no tunnel works to gw-lagos\s+Fix: check the power and the line`)
	b.AwaitText("#readout", "^gw-kyoto → gw-lagos: down")
	b.AwaitText("#peers tbody tr", `^gw-lagos\s+unreachable\s+lagos[^]*100 %[^]*it has been unreachable for \d`)
	b.AwaitText("#routes", `10.0.3.0/24\s+down\s+lagos\s+gw-lagos`)
	b.AwaitText("#events", `peer-down\s+gw-lagos`)
	b.Await("$$('#graph .edge.down').length === 2 && $('#graph .node.down text').textContent === 'lagos'")
	b.Await("$('#history .outage').getAttribute('d') !== ''")
	b.Await("document.activeElement.innerText === 'gw-kyoto'") // refreshes have kept the focus
	checkLayouts(t, b, "3-cut")

	setUplink(t, w, "gw-lagos", netlab.Link{})
	healthy()
	b.AwaitText("#events", `peer-up\s+gw-lagos[^]*peer-down\s+gw-lagos`)
	b.AwaitText("#peers", `gw-lagos\s+up[^%]*\s0 %`)
	b.Await("$('#verdict').hidden")
	b.Await("performance.getEntriesByType('resource').every(r => r.name.startsWith(location.origin))")

	must(t, w.Stop(t.Context(), "gw-zurich"))
	b.AwaitText("#health", "^meshd does not answer; this is the status of")
	must(t, w.Run(t.Context(), "gw-zurich", "--metrics", "9946"))
	healthy()
}

func TestPageFollowsAnAttachedRouter(t *testing.T) {
	ctx := t.Context()
	w := newInternet(t, meshlab.Site{Name: "zurich", Args: []string{"--metrics", "9946"}, Config: `announce: [10.0.1.0/25]
openvpn:
  - {name: vyos, mode: static, listen: ":1195", tunnel: {local: 10.90.0.1, peer: 10.90.0.2}, key: static.key,
     cipher: AES-256-CBC, auth: SHA256, prefixes: [10.0.1.128/26]}
`}, meshlab.Site{Name: "kyoto"})
	must(t, w.Shell(ctx, "gw-zurich", "openvpn --genkey secret static.key"))
	must(t, w.Found(ctx))
	must(t, w.RunAll(ctx))
	b := browser.Open(t, w.First(), pageURL)
	b.AwaitText("#health", "^Down: router vyos$")

	host := w.World().Host("zurich")
	key, err := w.World().Host("gw-zurich").ReadFile("static.key")
	must(t, errors.Join(err, host.WriteFile("static.key", key, 0o600)))
	router, err := host.Start(ctx, "openvpn", "--dev", "tun", "--remote", "10.0.1.1", "1195", "--ifconfig", "10.90.0.2",
		"10.90.0.1", "--secret", "static.key", "--cipher", "AES-256-CBC", "--auth", "SHA256", "--ping", "1")
	must(t, err)
	must(t, router.WaitLog(ctx, "Initialization Sequence Completed"))
	b.AwaitText("#health", "^All peers up")
	b.Press("/")
	b.Press(strings.Split("10.0.1.130", "")...)
	b.AwaitText("#peers", "^Nothing matches")
	b.AwaitText("#attachments tbody", `^vyos\s+up[^]*10.0.1.128/26`)
}

// The picture in the README is a screenshot of this mesh.
func TestPageShowsRelaysAndStandbyGateways(t *testing.T) {
	ctx := t.Context()
	w := newInternet(t, meshlab.Site{Name: "zurich", Args: []string{"--metrics", "9946"}}, meshlab.Site{Name: "london", Pair: true},
		meshlab.Site{Name: "new-york"}, meshlab.Site{Name: "sao-paulo"}, meshlab.Site{Name: "tokyo", NATs: meshlab.Home}, meshlab.Site{Name: "sydney"},
		meshlab.Site{Name: "lagos", NATs: meshlab.Symmetric}, meshlab.Site{Name: "kolkata", NATs: meshlab.Symmetric})
	universities, err := planet.Load("../../../examples/planets/universities.json")
	must(t, err)
	links, distances := make(planet.Table), universities.At(0)
	onInternet := func(s meshlab.Site) []string {
		if s.NATs != nil {
			return []string{s.Name + "-nat0"}
		}
		return s.Gateways()
	}
	for _, a := range w.Sites {
		for _, b := range w.Sites {
			for _, from := range onInternet(a) {
				for _, to := range onInternet(b) {
					if a.Name != b.Name {
						links[planet.Pair{From: from, To: to}] = distances[planet.Pair{From: "uni-" + a.Name, To: "uni-" + b.Name}]
					}
				}
			}
		}
	}
	must(t, w.World().SetDistances("internet", links))
	must(t, w.Connect(ctx))
	_, err = w.Meshd(ctx, "gw-zurich", "issuer", "add", "gw-new-york", "--yes")
	must(t, err)
	for i, end := 0, time.Now().Add(*traffic); time.Now().Before(end); i++ {
		gap := time.Duration(6+4*math.Sin(float64(i)/6)) * time.Millisecond
		flow := netlab.Flow{From: "zurich", To: "tokyo", Count: int(time.Second / gap), Size: 1400, Gap: gap}
		if i%3 == 0 {
			flow.From, flow.To = "london", "zurich"
		}
		_, err := w.World().Send(ctx, flow)
		must(t, err)
	}

	b := browser.Open(t, w.First(), pageURL)
	b.AwaitText("#routes", `10.0.2.0/24\s+up\s+london\s+gw-london(-b)?\s+gw-london`)
	b.Await("$$('#matrix .cells text').length === 72 && !!$('#matrix .mark-relayed') && !!$('#graph .edge.relayed') && $$('#graph .site').length === 1")
	checkLayouts(t, b, "9")
}

// markup would run a script if the page parsed it.
const markup = `<img src=x onerror="document.title='parsed'"></td><script>document.title='parsed'</script>`

// largeMesh is 100 made-up sites in five regions. One is down, two have lost their path, one has loss, and every text
// that can come from another gateway is markup.
type largeMesh struct{}

func (largeMesh) peer(i int) core.PeerStatus {
	site := fmt.Sprintf("%s-%02d", []string{"africa", "america", "asia", "europe", "oceania"}[i/20], i%20)
	c := largeMesh{}.cell(0, i)
	p := core.PeerStatus{
		Gateway: "gw-" + site, Site: site, ID: core.GatewayID{byte(i)}.String(), State: core.PeerUp,
		RTT: c.RTT, Loss: *c.Loss, Software: "meshd 0.6.0",
		Path: netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}), core.DefaultPort), Since: time.Now().Add(-time.Hour),
	}
	if c.State == core.CellDown {
		p.State, p.Software = core.PeerUnreachable, markup
	}
	return p
}

func (largeMesh) cell(from, to int) core.MatrixCell {
	is := func(i int) bool { return from == i || to == i }
	c := core.MatrixCell{State: core.CellUp, Loss: new(0.0), Relayed: from%17 == 5 && to%17 == 5}
	c.RTT = time.Duration(math.Abs(float64(from/20-to/20))*60+math.Abs(float64(from%20-to%20))*2+1) * time.Millisecond
	switch {
	case is(47), is(25) && is(90):
		c.State = core.CellDown
	case is(71):
		c.Loss = new(0.08)
	}
	return c
}

func (m largeMesh) Status() core.Status {
	self, now := m.peer(0), time.Now()
	s := core.Status{Time: now, Mesh: core.MeshStatus{Name: "acme"}, Warnings: []string{markup}, Self: core.SelfStatus{
		Gateway: self.Gateway, Site: self.Site, ID: self.ID, Started: now, NotAfter: now.Add(500 * time.Hour),
		OffersExit: true, ExitFamilies: []string{"IPv4"}, ExitUsers: []string{"asia-01", markup}, SNAT: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")},
		DNSServers: []core.DNSServerStatus{{Addr: netip.MustParseAddrPort("10.0.0.5:53"), Zone: "corp.example", State: "refusing"}},
	}}
	for i := 1; i < 100; i++ {
		p, lan := m.peer(i), netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, byte(i), 0}), 24)
		s.Peers, s.Routes = append(s.Peers, p), append(s.Routes,
			core.RouteStatus{Prefix: lan, Gateway: p.Gateway, Site: p.Site, Why: "only gateway"})
	}
	s.Routes[0].Why, s.Peers[98].Organisation = markup, markup
	return s
}

func (m largeMesh) MatrixRow(_ context.Context, from core.GatewayID) (map[core.GatewayID]core.MatrixCell, error) {
	row := make(map[core.GatewayID]core.MatrixCell)
	for to := range 100 {
		row[core.GatewayID{byte(to)}] = m.cell(int(from[0]), to)
	}
	return row, nil
}

func (largeMesh) Watch(ctx context.Context) <-chan core.Event {
	events := make(chan core.Event, 1)
	events <- core.Event{Time: time.Now(), Kind: core.EventRefused, Text: markup}
	context.AfterFunc(ctx, func() { close(events) })
	return events
}

func TestPageOfAHundredSitesIsReadableAndTextStaysText(t *testing.T) {
	host, mesh := newInternet(t, meshlab.Site{Name: "a"}).First(), largeMesh{}
	page := statuspage.New(mesh, func() ctl.Status {
		return ctl.Status{Status: mesh.Status(), Attachments: []attach.Status{{Name: "router", State: attach.StateDown, Since: time.Now(), LastError: markup}}}
	})
	addr := netip.MustParseAddrPort("127.0.0.1:9946")
	l, err := host.Listen(t.Context(), "tcp", addr.String())
	must(t, err)
	server := &http.Server{Handler: access{addr: addr, next: page}}
	defer server.Close()
	go func() { _ = server.Serve(l) }() // ends with Close
	go page.Run(t.Context())

	b := browser.Open(t, host, pageURL)
	b.AwaitText("#health", "^Down: site asia-07, router router$")
	b.Await("$$('#graph .edge.down:not(.own)').length === 1 && $('#matrix .cell-unknown').getAttribute('d').split('z').length === 100") // the row of the peer that is down
	for _, id := range []string{"warnings", "services", "peers", "routes", "attachments", "events"} {
		b.Await(fmt.Sprintf("$('#%s').innerText.includes(%q)", id, markup))
	}
	b.Await("!$('main img, main script') && document.title !== 'parsed'")

	// All labels are there, none overlaps the next, and the whole matrix fits a desktop.
	b.Await(`$$('#matrix .rows text').length === 100 && $$('#matrix .rows text').slice(1).every(
		t => t.getAttribute('y') - t.previousSibling.getAttribute('y') > parseFloat(getComputedStyle(t).fontSize) && t.getBBox().x >= 0)`)
	b.Await("$('#matrix').scrollWidth === $('#matrix').clientWidth && $$('#graph .node text').length === 100")
	checkLayouts(t, b, "100")

	b.TabTo("[data-measure=loss]")
	b.Press("Enter", "Tab")
	b.Press(slices.Repeat([]string{"PageDown"}, 7)...)
	b.Press("ArrowDown")
	b.AwaitText("#readout", `^gw-europe-11 → gw-africa-00: \d+ ms, 8 % loss`)
	b.Await("!!$('#matrix .loss4') && !$('#matrix .rtt0')")
	checkLayouts(t, b, "100-loss")

	b.Press("/", "a", "s", "i", "a")
	b.Await("$$('#matrix .rows text').length === 21 && $$('#peers tbody tr').length === 20 && $$('#routes tbody tr').length === 20")
	checkLayouts(t, b, "21")

	b.Press(slices.Repeat([]string{"Backspace"}, len("asia"))...)
	b.Press(strings.Split("10.0.5.0/24,203.0.113.9", "")...)
	b.AwaitText("#peers tbody", `^gw-africa-05\s[^]*\sgw-africa-09\s`)
	b.Await("$$('#peers tbody tr').length === 2 && $$('#routes tbody tr').length === 1")
}
