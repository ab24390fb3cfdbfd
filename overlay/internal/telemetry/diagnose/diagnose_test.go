package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/site"
	"github.com/planetmesh/planetmesh/overlay/internal/traversal/path"
)

var addr = netip.MustParseAddr

// gateway is a Service with its real ACL, and is itself all other dependencies. Gateway N has 10.N.0.0/16 and the
// address 10.N.0.1.
type gateway struct {
	*peerstest.Local
	service *Service
	network peerapitest.Network
	own     netip.Addr

	skew       time.Duration
	old        bool              // it lacks the operations of this package
	silent     []trust.GatewayID // peers without a path
	lost       []netip.Addr      // hosts that do not answer it
	neighbours []hostnet.Neighbour
	dropsFrom  string                // the interface from which its firewall forwards nothing
	noWayBack  bool                  // it routes nothing into the mesh
	pathMTU    int                   // 0: none
	hostMTU    int                   // of all but overlay addresses; 0: none
	nat        map[string]netip.Addr // the new source of what leaves by an interface
	dial       error                 // of every connection
	forged     *peerapi.Trace        // replaces its answer
	echoes     chan netip.Addr       // every ping that it sends
}

// newMesh returns gateways 1 to 3 of one organisation, and 4 of another.
func newMesh(t *testing.T) []*gateway {
	ca, network := statetest.NewCA(), peerapitest.Network{}
	other, d := *ca, *ca.Delegation
	d.Kind, d.Organisation, d.Number, d.SitePrefix = trust.KindOrganisation, "kyoto", trust.NumberOf("kyoto"), "s4"
	other.Delegation = statetest.Must(d.Sign(ca.Root.ID(), ca.Authority))
	all, records := []*gateway{nil}, [][]byte{nil}
	for n, issuer := range []*statetest.CA{ca, ca, ca, &other} {
		prefix := fmt.Sprintf("10.%d.0.0/16", n+1)
		l := peerstest.Open(issuer, issuer.Gateway(fmt.Sprint("gw", n+1), fmt.Sprint("s", n+1), prefix))
		g := &gateway{Local: l, network: network, own: netip.MustParsePrefix(prefix).Addr().Next(), echoes: make(chan netip.Addr, 100)}
		api := network.Add(t.Context(), l.Self, l.Report, g.handle)
		g.service = New(Config{
			Self: l.Self, Report: l.Report, Registry: l.Registry, API: api, Prober: g, Reconciler: g, Host: g, Site: g, Device: g, Network: g,
			ACL:   acl.New(acl.Config{Self: l.Self, Report: l.Report, Registry: l.Registry, API: api, Reconciler: g}),
			Clock: func() time.Time { return time.Now().Add(g.skew) }, Started: time.Now().Add(-time.Hour), Interface: "pm0", MTU: 1420,
		})
		all, records = append(all, g), append(records, l.Gateway.Record(func(r *record.Record) { r.Routes = []record.Route{{Prefix: netip.MustParsePrefix(prefix)}} }))
	}
	for i, g := range all[1:] {
		for j, raw := range records[1:] {
			if i == j {
				statetest.Must(g.Registry.PutOwn(raw))
			} else {
				g.Add(raw)
			}
		}
	}
	return all
}

func (g *gateway) handle(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	switch {
	case req.Op == peerapi.OpVerdict:
		return g.service.cfg.ACL.(*acl.Service).HandleVerdict(ctx, from, req, resp)
	case req.Op == peerapi.OpHosts:
		for _, host := range req.Hosts {
			resp.Cells = append(resp.Cells, peerapi.Cell{Host: host, State: map[bool]string{false: cellUp, true: cellDown}[slices.Contains(g.lost, host)]})
		}
	case req.Op == peerapi.OpRow:
		for _, r := range g.service.answering() {
			resp.Cells = append(resp.Cells, peerapi.Cell{Gateway: r.ID.String(), State: cellUp})
		}
	case g.old:
		return peerapi.ErrUnknownOp(req.Op)
	case g.forged != nil:
		resp.Trace = *g.forged
	case req.Op == peerapi.OpTrace:
		return g.service.HandleTrace(ctx, from, req, resp)
	default:
		return g.service.HandleTime(ctx, from, req, resp)
	}
	return nil
}

func (g *gateway) Path(id trust.GatewayID) (path.Path, bool) {
	return path.Path{Alive: !slices.Contains(g.silent, id)}, id != g.Self.ID
}

func (g *gateway) Owner(a netip.Addr) (trust.GatewayID, bool) {
	for _, r := range g.Registry.All() {
		if announces(r, a).IsValid() {
			return r.ID, true
		}
	}
	return trust.GatewayID{}, false
}

func (*gateway) Unreachable() []reconcile.Unreachable {
	return []reconcile.Unreachable{{Prefix: netip.MustParsePrefix("10.53.0.0/16"), Site: "gone", Reason: "removed"}}
}

func (g *gateway) PeerFor(a netip.Addr) (trust.GatewayID, bool) {
	id, ok := g.Owner(a)
	return id, ok && id != g.Self.ID
}

func (g *gateway) Route(to netip.Addr) (hostnet.HostRoute, error) {
	if _, remote := g.PeerFor(to); remote && !g.noWayBack {
		return hostnet.HostRoute{Interface: "pm0", Source: g.own}, nil
	}
	return hostnet.HostRoute{Interface: "lan0", Source: g.own}, nil
}

func (g *gateway) Echo(ctx context.Context, to netip.Addr, size int) error {
	g.echoes <- to
	if slices.Contains(g.lost, to) || g.pathMTU > 0 && size > g.pathMTU || g.hostMTU > 0 && size > g.hostMTU && to.Is4() {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (g *gateway) Drops(_ string, f fw.Flow) ([]fw.Finding, error) {
	if g.dropsFrom == "pm0" && f.In == "pm0" || g.dropsFrom == "lan0" && f.Out == "pm0" {
		return []fw.Finding{{Family: "ip", Table: "filter", Chain: "FORWARD", Why: "rule 1 of chain FORWARD"}}, nil
	}
	return nil, nil
}

func (g *gateway) Translates(_ string, f fw.Flow, sources netip.Prefix) ([]fw.SourceNAT, error) {
	if to, ok := g.nat[f.Out]; ok && sources.Contains(f.From) {
		return []fw.SourceNAT{{To: to, Finding: fw.Finding{Fix: "exempt " + sources.String()}}}, nil
	}
	return nil, nil
}

func (g *gateway) Rank(a netip.Addr) (shared, first bool) {
	id, _ := g.Owner(a)
	return false, id == g.Self.ID
}

func (g *gateway) DialContext(context.Context, string, string) (net.Conn, error) { return nil, g.dial }
func (g *gateway) Neighbours(hostnet.Facts) ([]hostnet.Neighbour, error)         { return g.neighbours, nil }
func (*gateway) Stats() map[trust.ExchangeKey]wgdev.PeerStats                    { return nil }
func (*gateway) Desired() engine.Desired                                         { return engine.Desired{} }
func (g *gateway) Site() *site.Model {
	return &site.Model{Self: site.Member{Placement: site.Placement{Site: site.Of(g.Self.Chain())}}}
}

func (*gateway) Facts() hostnet.Facts { return hostnet.Facts{} }
func (*gateway) Managed() bool        { return true }
func (*gateway) Check()               {}
func (*gateway) Trigger()             {}

func (g *gateway) setPolicy(t *testing.T, text string) {
	t.Helper()
	signed := trust.Policy{Delegation: g.CA.Delegation, Time: time.Now(), By: "gw1", Text: text}
	if err := g.Registry.OfferPolicy(statetest.Must(signed.Sign(g.Self.Mesh, g.CA.Issuing))); err != nil {
		t.Fatal(err)
	}
}

// summary has check, host and command of each finding.
func summary(r Result) string {
	var lines []string
	for _, f := range r.Findings {
		lines = append(lines, strings.Join(strings.Fields(f.Check+" "+f.Host+" "+f.Command), " "))
	}
	return strings.Join(lines, "\n")
}

const routesOfSite2 = "ip route replace 10.1.0.0/16 via 10.2.0.1 && ip route replace 10.3.0.0/16 via 10.2.0.1 && ip route replace 10.4.0.0/16 via 10.2.0.1"

func TestRunNamesTheCause(t *testing.T) {
	host := addr("10.2.0.9")
	for _, tt := range []struct {
		name          string
		fault         func(m []*gateway)
		want, skipped string
	}{
		{"healthy", func([]*gateway) {}, "", ""},
		{"a few seconds of skew", func(m []*gateway) { m[2].skew = 20 * time.Second }, "", ""},
		{"own clock", func(m []*gateway) { m[2].skew = time.Hour }, "clock timedatectl set-ntp true", ""},
		{"own clock before the certificate", func(m []*gateway) { m[2].skew = -1000 * time.Hour }, "clock timedatectl set-ntp true", ""},
		{"a peer's clock", func(m []*gateway) { m[3].skew = -5 * time.Minute }, "clock gw3 timedatectl set-ntp true", ""},
		{"an old peer", func(m []*gateway) { m[3].old = true }, "", "the clock of gw3: its version is too old for this"},
		{"UDP blocked to one peer", func(m []*gateway) { m[2].silent = []trust.GatewayID{m[3].Self.ID} }, "udp-blocked", ""},
		{"a peer that is down for all", func(m []*gateway) {
			for _, g := range m[1:] {
				g.silent = []trust.GatewayID{m[3].Self.ID}
			}
		}, "", ""},
		{"MTU black hole", func(m []*gateway) { m[2].pathMTU = 1380 }, "mtu", ""},
		{"a peer that drops pings", func(m []*gateway) { m[2].lost = []netip.Addr{m[1].Self.Overlay} }, "", "MTU to gw1"},
		{"replies go elsewhere", func(m []*gateway) { m[1].lost = []netip.Addr{host} }, "return-route 10.2.0.9 " + routesOfSite2, ""},
		{"a rule drops the peer's pings", func(m []*gateway) { m[1].lost, m[2].dropsFrom = []netip.Addr{host}, "pm0" }, "firewall-rule", ""},
		{"a rule may drop the replies", func(m []*gateway) { m[1].lost, m[2].dropsFrom = []netip.Addr{host}, "lan0" }, "firewall-rule\nreturn-route 10.2.0.9 " + routesOfSite2, ""},
		{"one peer does not answer", func(m []*gateway) { delete(m[4].network, m[4].Self.ID) }, "", "the clock of gw4: it does not answer"},
		{"the uplink has just failed", func(m []*gateway) { clear(m[2].network) }, "peer-down", "it does not answer"},
		{"a host that answers no ping", func(m []*gateway) { m[1].lost, m[2].lost = []netip.Addr{host}, []netip.Addr{host} }, "", ""},
		{"a peer that does not reach the LAN", func(m []*gateway) { m[1].lost = []netip.Addr{host, m[2].own} }, "", "the return route of 10.2.0.9"},
		{"a host that the ACL hides", func(m []*gateway) {
			m[1].lost = []netip.Addr{host}
			m[2].setPolicy(t, "deny from any to 10.2.0.9")
		}, "", "the return route of 10.2.0.9"},
		{"only another organisation is up", func(m []*gateway) {
			m[2].silent, m[4].silent, m[4].lost = []trust.GatewayID{m[1].Self.ID, m[3].Self.ID}, []trust.GatewayID{m[1].Self.ID, m[3].Self.ID}, []netip.Addr{host}
		}, "", "no other site of this organisation"},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMesh(t)
			m[2].neighbours = []hostnet.Neighbour{{Addr: host, Interface: "lan0"}}
			tt.fault(m)
			got := m[2].service.Run(t.Context())
			if skipped := strings.Join(got.Skipped, "\n"); summary(got) != tt.want || !strings.Contains(skipped, tt.skipped) || tt.skipped == "" && skipped != "" {
				t.Errorf("%s: found %q and skipped %q, want %q and %q", tt.name, summary(got), skipped, tt.want, tt.skipped)
			}
			if (got.MTU == 1360) != (tt.want == "mtu") {
				t.Errorf("%s: suggests the MTU %d", tt.name, got.MTU)
			}
		})
	}
}

func TestSourceNATIsAWarningOnlyIfPeersDropItsPackets(t *testing.T) {
	for _, tt := range []struct {
		out  string
		to   netip.Addr
		note bool
	}{{"pm0", netip.Addr{}, true}, {"pm0", addr("10.2.0.1"), true}, {"pm0", addr("192.0.2.1"), false}, {"lan0", addr("192.0.2.1"), true}} {
		synctest.Test(t, func(t *testing.T) {
			g := newMesh(t)[2]
			g.nat = map[string]netip.Addr{tt.out: tt.to}
			if got := g.service.Run(t.Context()).Findings; len(got) != 1 || got[0].Check != "source-nat" || got[0].Note != tt.note {
				t.Errorf("%+v: found %+v", tt, got)
			}
		})
	}
}

func TestOverdueRenewalsOfTheOwnOrganisationAreNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t)
		c := m[1].Self.Certificate()
		time.Sleep(time.Until(c.NotAfter) - c.NotAfter.Sub(c.NotBefore)/5)
		if got, want := summary(m[1].service.certificates(t.Context(), nil)), "certificate-expiring gw2 meshd doctor\ncertificate-expiring gw3 meshd doctor"; !strings.HasSuffix(got, want) {
			t.Errorf("found %q, want %q", got, want)
		}
	})
}

func TestTraceNamesTheStage(t *testing.T) {
	host := addr("10.2.0.9")
	lose := func(gateways ...*gateway) {
		for _, g := range gateways {
			g.lost = []netip.Addr{host}
		}
	}
	for _, tt := range []struct {
		name        string
		port        uint16
		fault       func(m []*gateway)
		stage, want string
	}{
		{"healthy", 0, func([]*gateway) {}, "far-lan ok", ""},
		{"ACL", 0, func(m []*gateway) { m[2].setPolicy(t, "deny from site:s1 to any") }, "acl failed", "acl-denied"},
		{"no path", 0, func(m []*gateway) { m[1].silent = []trust.GatewayID{m[2].Self.ID} }, "path failed", "peer-down gw2 meshd doctor"},
		{"MTU", 0, func(m []*gateway) { m[1].pathMTU = 1300 }, "path failed", "mtu"},
		{"MTU of the far host", 0, func(m []*gateway) { m[1].hostMTU = 1300 }, "far-lan failed", "host-mtu"},
		{"MTU, and the far gateway drops pings", 0, func(m []*gateway) { m[1].pathMTU, m[1].lost = 1300, []netip.Addr{m[2].Self.Overlay} }, "path failed", "mtu"},
		{"masquerade", 0, func(m []*gateway) { m[1].nat = map[string]netip.Addr{"pm0": {}} }, "far-lan ok", "source-nat exempt 10.1.0.0/16"},
		{"SNAT to a foreign address", 0, func(m []*gateway) { lose(m[1]); m[1].nat = map[string]netip.Addr{"pm0": addr("192.0.2.1")} }, "forwarding failed", "source-nat exempt 10.1.0.0/16"},
		{"a warning about the path", 0, func(m []*gateway) { m[1].Report.Warn("lossy path/gw2", "the path to gw2 loses 9%") }, "far-lan ok", "lossy-path"},
		{"far firewall", 0, func(m []*gateway) { lose(m[1]); m[2].Report.Warn("foreign firewall", "x") }, "far-gateway failed", "far-gateway gw2 meshd doctor"},
		{"a rule of the far firewall", 22, func(m []*gateway) { m[1].dial, m[2].dropsFrom = context.DeadlineExceeded, "pm0" }, "far-gateway failed", "far-gateway"},
		{"a rule of the far firewall rejects", 22, func(m []*gateway) { m[1].dial, m[2].dropsFrom = syscall.ECONNREFUSED, "pm0" }, "far-gateway failed", "far-gateway"},
		{"a rule of this firewall", 0, func(m []*gateway) { m[1].dropsFrom = "lan0" }, "far-lan ok", "firewall-rule"},
		{"no route back", 0, func(m []*gateway) { lose(m[1]); m[2].noWayBack = true }, "far-gateway failed", "far-gateway gw2 meshd doctor --to 10.1.0.1"},
		{"return route", 0, func(m []*gateway) { lose(m[1]) }, "far-lan failed", "return-route 10.2.0.9 " + routesOfSite2},
		{"return route behind an old gateway", 0, func(m []*gateway) { lose(m[1]); m[2].old = true }, "far-lan failed", "return-route"},
		{"host off", 0, func(m []*gateway) { lose(m[1], m[2]) }, "far-lan failed", "host-down"},
		{"port closed", 22, func(m []*gateway) { m[1].dial = syscall.ECONNREFUSED }, "far-lan failed", "port-closed"},
		{"port filtered", 22, func(m []*gateway) { m[1].dial = context.DeadlineExceeded }, "far-lan failed", "host-firewall"},
		{"no device", 22, func(m []*gateway) { m[1].dial = errors.ErrUnsupported }, "far-lan unknown", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMesh(t)
			tt.fault(m)
			got := m[1].service.Trace(t.Context(), host, tt.port)
			if last := got.Stages[len(got.Stages)-1]; last.Name+" "+last.State != tt.stage || summary(got.Result) != tt.want {
				t.Errorf("%s: stages %v with %q, want %s with %q", tt.name, got.Stages, summary(got.Result), tt.stage, tt.want)
			}
			if m[2].old && !strings.Contains(strings.Join(got.Skipped, ""), "too old") {
				t.Errorf("%s: skipped %q, want what could not be asked", tt.name, got.Skipped)
			}
		})
	}
}

func TestClosedPortInTheOwnLANIsNoHostThatIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t)
		m[1].dial = syscall.ECONNREFUSED
		if got := summary(m[1].service.Trace(t.Context(), addr("10.1.0.9"), 22).Result); got != "port-closed" {
			t.Errorf("found %q, want port-closed", got)
		}
	})
}

func TestAnswerOfTheFarGatewayItselfSaysNothingAboutItsLAN(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t)
		for _, want := range []string{"far-lan unknown", "far-gateway failed"} {
			for _, to := range []netip.Addr{m[2].Self.Overlay, m[2].own} {
				got := m[1].service.Trace(t.Context(), to, 0)
				if last := got.Stages[len(got.Stages)-1]; last.Name+" "+last.State != want {
					t.Errorf("to %v: stages %v, want %s", to, got.Stages, want)
				}
			}
			m[2].Report.Warn("foreign firewall", "x")
		}
	})
}

func TestFarGatewayAnswersOnlyWhatTheACLAllows(t *testing.T) {
	m := newMesh(t)
	far := m[2]
	far.setPolicy(t, "allow from any to 10.2.0.9 tcp 22\nallow from site:s3 to any\nallow from any to 10.3.0.0/16\nallow from any to 192.0.2.0/24\ndeny from any to any")
	far.Report.Warn("foreign firewall", "table secret")
	far.neighbours = []hostnet.Neighbour{{Addr: addr("10.2.0.9"), Interface: "lan0", Failed: true}}
	flow := func(from, to string, port uint16) peerapi.Flow {
		return peerapi.Flow{From: addr(from), To: addr(to), Protocol: "tcp", Port: port}
	}
	for _, tt := range []struct {
		name string
		from trust.GatewayID
		flow peerapi.Flow
		want *peerapi.Trace // nil: refused
	}{
		{"allowed", m[1].Self.ID, flow("10.1.0.1", "10.2.0.9", 22), &peerapi.Trace{Blocked: true, Checks: []string{"foreign-firewall"}, Absent: true, NextHop: far.own}},
		{"allowed, another organisation", m[4].Self.ID, flow("10.4.0.1", "10.2.0.9", 22), &peerapi.Trace{Blocked: true}},
		{"another port", m[1].Self.ID, flow("10.1.0.1", "10.2.0.9", 23), nil},
		{"another host", m[1].Self.ID, flow("10.1.0.1", "10.2.0.8", 22), nil},
		{"a ping", m[4].Self.ID, peerapi.Flow{From: addr("10.4.0.1"), To: addr("10.2.0.9"), Protocol: "icmp"}, nil},
		{"the source of another site", m[1].Self.ID, flow("10.3.0.1", "10.2.0.9", 22), nil},
		{"a host of a third site", m[1].Self.ID, flow("10.1.0.1", "10.3.0.9", 22), nil},
		{"a host outside the mesh", m[3].Self.ID, flow("10.3.0.1", "192.0.2.1", 22), nil},
		{"an unknown gateway", trust.GatewayID{9}, flow("10.1.0.1", "10.2.0.9", 22), nil},
		{"no port", m[3].Self.ID, flow("10.3.0.1", "10.2.0.9", 0), nil},
		{"no flow", m[3].Self.ID, peerapi.Flow{}, nil},
	} {
		var resp peerapi.Response
		err := far.service.HandleTrace(t.Context(), tt.from, peerapi.Request{Flow: tt.flow}, &resp)
		if tt.want == nil && (!errors.Is(err, errNotPermitted) || !reflect.ValueOf(resp).IsZero()) || tt.want != nil && !reflect.DeepEqual(resp.Trace, *tt.want) {
			t.Errorf("%s: %+v, %v; want %+v", tt.name, resp.Trace, err, tt.want)
		}
	}
	if n, refused := len(far.echoes), far.Report.Counters()["api.refused"]; n != 0 || refused != 9 {
		t.Errorf("sent %d pings and counted %d refusals, want 0 and 9", n, refused)
	}
}

func TestTextOfAFarGatewayIsNeverShownAsAFix(t *testing.T) {
	const text = "$(reboot)"
	for _, forged := range []peerapi.Trace{
		{Blocked: true, Checks: []string{text, "forwarding"}},
		{NextHop: addr("fe80::1%" + text)},
		{NextHop: addr("192.0.2.66")}, // not its own
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMesh(t)
			m[1].lost, m[2].forged = []netip.Addr{addr("10.2.0.9")}, &forged
			got := m[1].service.Trace(t.Context(), addr("10.2.0.9"), 0)
			if all := fmt.Sprint(got); len(got.Findings) != 1 || strings.Contains(all, text) || strings.Contains(got.Findings[0].Command, "via") {
				t.Errorf("%+v gives %s", forged, all)
			}
		})
	}
}
