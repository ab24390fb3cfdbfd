package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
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
	excluded   bool
	old        bool              // it lacks the operations of this package
	silent     []trust.GatewayID // peers without a path
	lost       []netip.Addr      // hosts that do not answer it
	neighbours []hostnet.Neighbour
	facts      hostnet.Facts
	snat       []netip.Prefix
	attached   []site.Attachment
	toStandby  []netip.Prefix
	noWayBack  bool  // it routes nothing into the mesh
	pathMTU    int   // 0: none
	hostMTU    int   // of all but overlay addresses; 0: none
	lossEvery  int32 // it loses every nth probe; 0: none
	probes     atomic.Int32
	blind      bool                   // it cannot capture packets
	alter      func(*flowtrace.Fates) // changes what it observes of a healthy flow
	answers    *flowtrace.Answers     // of every host; nil: all are answered
	examined   []flowtrace.Host
	observing  atomic.Int32
	dial       error           // of every connection
	forged     *peerapi.Trace  // replaces its answer
	echoes     chan netip.Addr // every ping that it sends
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
			ACL: acl.New(acl.Config{
				Self: l.Self, Report: l.Report, Registry: l.Registry, API: api, Reconciler: g, Host: enforcing{},
				Revocations: l.Revocations, Signers: l.Signers, Policies: l.Policies,
			}),
			Clock: func() time.Time { return time.Now().Add(g.skew) }, Started: time.Now().Add(-time.Hour), Interface: "pm0", MTU: 1420, Probe: g.probe,
			Excluded: func() bool { return g.excluded },
		})
		all, records = append(all, g), append(records, l.Gateway.Record(func(r *record.Record) {
			r.Routes = []meshtypes.Route{{Prefix: netip.MustParsePrefix(prefix)}}
		}))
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
	case req.Op == peerapi.OpRow:
		for _, r := range g.service.peersUp() {
			resp.Cells = append(resp.Cells, peerapi.Cell{Gateway: r.ID.String(), State: cellUp})
		}
	case g.old:
		return peerapi.ErrUnknownOp(req.Op)
	case g.forged != nil:
		resp.Trace = *g.forged
	case req.Op == peerapi.OpObserve:
		return g.service.HandleObserve(ctx, from, req, resp)
	case req.Op == peerapi.OpObserved:
		return g.service.HandleObserved(ctx, from, req, resp)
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

func (*gateway) Suspect(trust.GatewayID)      {}
func (*gateway) Testing(trust.GatewayID) bool { return false }

func (g *gateway) Owner(a netip.Addr) (trust.GatewayID, bool) {
	for _, r := range g.Registry.All() {
		if announcedPrefix(r, a).IsValid() {
			return r.ID, true
		}
	}
	return trust.GatewayID{}, false
}

func (*gateway) ForwardsPort(policy.Flow) (bool, error) { return false, nil }

func (*gateway) BehindHostTunnel(netip.Addr) bool { return false }

func (g *gateway) Member() policy.Member { return g.Policies.PolicyMember(g.Site().Self) }

func (*gateway) ActiveExitNode() string { return "" }

func (*gateway) ExitFaults() []finding.Finding { return nil }

func (*gateway) Unreachable() []meshtypes.UnreachableStatus {
	return []meshtypes.UnreachableStatus{{Prefix: netip.MustParsePrefix("10.53.0.0/16"), Site: "gone", Reason: "removed"}}
}

func (g *gateway) PeerFor(a netip.Addr) (trust.GatewayID, bool) {
	id, ok := g.Owner(a)
	return id, ok && id != g.Self.ID
}

func (g *gateway) Route(to netip.Addr) (hostnet.HostRoute, error) {
	if to == addr("192.168.9.9") {
		return hostnet.HostRoute{}, errors.New("network is unreachable")
	}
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

func (g *gateway) probe(context.Context, trust.GatewayID) error {
	if n := g.probes.Add(1); g.lossEvery > 0 && n%g.lossEvery == 0 {
		return context.DeadlineExceeded
	}
	return nil
}

type sender struct{}

func (sender) Send([]byte) error { return nil }
func (sender) Close() error      { return nil }

func (*gateway) Sender(string, hostnet.MAC, netip.Addr) (flowtrace.Sender, error) {
	return sender{}, nil
}

type observer struct {
	*gateway
	fates flowtrace.Fates
}

func (o observer) Captured() flowtrace.Fates { return o.fates }
func (o observer) Finish() flowtrace.Observation {
	o.observing.Add(-1)
	return flowtrace.Observation{Fates: o.fates}
}

// Observe sees a flow from 10.1.0.2 to 10.2.0.9 and its reply pass, unless alter says otherwise.
func (g *gateway) Observe(cfg flowtrace.Config) (Observer, error) {
	if g.blind {
		return nil, errors.ErrUnsupported
	}
	o, in, out := observer{gateway: g}, "lan0", "pm0"
	if g.own == addr("10.2.0.1") && !cfg.DropBeforeOverlay {
		in, out = out, in
	}
	request := flowtrace.Packet{Kind: flowtrace.Request, TTL: 60, From: netip.MustParseAddrPort("10.1.0.2:40000"), To: netip.AddrPortFrom(addr("10.2.0.9"), cfg.Port)}
	reply := flowtrace.Packet{Kind: flowtrace.Reply, TTL: 60, From: request.To, To: request.From}
	o.fates[flowtrace.Request] = flowtrace.Fate{In: in, Out: out, Routed: out, First: request, Last: request, Hook: fw.Postrouting, Passed: true}
	o.fates[flowtrace.Reply] = flowtrace.Fate{In: out, Out: in, Routed: in, First: reply, Last: reply, Hook: fw.Postrouting, Passed: true}
	if g.alter != nil {
		g.alter(&o.fates)
	}
	g.observing.Add(1)
	return o, nil
}

var hostMAC, routerMAC = hostnet.MAC{2, 9}, hostnet.MAC{2, 254}

func (*gateway) Solicit(context.Context, []flowtrace.Host) (map[string]bool, error) {
	return nil, nil
}

func (g *gateway) Examine(_ context.Context, _ flowtrace.Config, hosts []flowtrace.Host) ([]flowtrace.Answers, error) {
	if g.blind {
		return nil, errors.ErrUnsupported
	}
	g.examined = append(g.examined, hosts...)
	return slices.Repeat([]flowtrace.Answers{*cmp.Or(g.answers, &flowtrace.Answers{Sent: true, Own: true, Remote: true})}, len(hosts)), nil
}

func (g *gateway) Rank(a netip.Addr) (shared, first bool) {
	id, _ := g.Owner(a)
	return false, id == g.Self.ID
}

func (g *gateway) DialContext(context.Context, string, string) (net.Conn, error) {
	conn, _ := net.Pipe()
	return conn, g.dial
}

func (*gateway) DiagnosePort(string, fw.Port, []fw.Uplink) ([]fw.Finding, error) { return nil, nil }

func (g *gateway) Neighbours(hostnet.Facts) ([]hostnet.Neighbour, error) { return g.neighbours, nil }
func (*gateway) Stats() map[trust.ExchangeKey]wgdev.PeerStats            { return nil }
func (*gateway) Desired() engine.Desired                                 { return engine.Desired{} }
func (g *gateway) Site() *site.Model {
	return &site.Model{SNAT: g.snat, Attachments: g.attached, Self: site.Member{ID: g.Self.ID, Announced: g.Self.Granted(), Placement: site.Placement{Site: site.Of(g.Self.Chain())}}}
}

func (g *gateway) Facts() hostnet.Facts { return g.facts }
func (*gateway) Managed() bool          { return true }
func (*gateway) Check()                 {}
func (*gateway) Trigger()               {}

func (g *gateway) RoutedToStandby() []netip.Prefix { return g.toStandby }

func (g *gateway) setPolicy(t *testing.T, text string) {
	t.Helper()
	signed := trust.Policy{Delegation: g.CA.Delegation, Time: time.Now(), By: "gw1", Text: text}
	if err := g.Policies.Offer(statetest.Must(signed.Sign(g.Self.Mesh, g.CA.Issuing))); err != nil {
		t.Fatal(err)
	}
}

// summary has check, host and command of each finding.
func summary(r Diagnosis) string {
	var lines []string
	for _, f := range r.Findings {
		lines = append(lines, strings.Join(strings.Fields(f.Check.String()+" "+f.Host+" "+f.Command), " "))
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
		{"a peer ignores this revoked gateway", func(m []*gateway) {
			m[2].silent = []trust.GatewayID{m[3].Self.ID}
			m[2].excluded = true
		}, "", "revoked or replaced"},
		{"all peers ignore this revoked gateway", func(m []*gateway) {
			clear(m[2].network)
			m[2].excluded = true
		}, "", "revoked or replaced"},
		{"a peer that is down for all", func(m []*gateway) {
			for _, g := range m[1:] {
				g.silent = []trust.GatewayID{m[3].Self.ID}
			}
		}, "", ""},
		{"MTU black hole", func(m []*gateway) { m[2].pathMTU = 1380 }, "mtu", ""},
		{"a peer that drops pings", func(m []*gateway) { m[2].lost = []netip.Addr{m[1].Self.Overlay} }, "", "MTU to gw1"},
		{"replies go elsewhere", func(m []*gateway) { m[2].answers = &flowtrace.Answers{Sent: true, Own: true} }, "return-route 10.2.0.9 " + routesOfSite2, ""},
		{"SNAT mode needs no return route", func(m []*gateway) {
			m[2].answers, m[2].snat = &flowtrace.Answers{Sent: true, Own: true}, m[2].Self.Granted()
		}, "", ""},
		{"a path loses a third", func(m []*gateway) { m[2].lossEvery = 3 }, "packet-loss", ""},
		{"a path loses one probe", func(m []*gateway) { m[2].lossEvery = 100 }, "", ""},
		{"no packet socket", func(m []*gateway) { m[2].blind = true }, "", "the return routes of LAN hosts"},
		{"one peer does not answer", func(m []*gateway) { delete(m[4].network, m[4].Self.ID) }, "", "the clock of gw4: it does not answer"},
		{"the uplink has just failed", func(m []*gateway) { clear(m[2].network) }, "peer-down", "it does not answer"},
		{"a host that answers no ping", func(m []*gateway) { m[2].answers = &flowtrace.Answers{Sent: true, ARP: []hostnet.MAC{hostMAC}} }, "", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMesh(t)
			m[2].neighbours = []hostnet.Neighbour{{Addr: host, Interface: "lan0", MAC: hostMAC}}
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
		to   string
		note bool
	}{{"10.1.0.1:1", true}, {"192.0.2.1:1", false}} {
		synctest.Test(t, func(t *testing.T) {
			g := newMesh(t)[1]
			g.alter = func(f *flowtrace.Fates) {
				f[flowtrace.Request].Last.From, f[flowtrace.Request].Changes = netip.MustParseAddrPort(tt.to), []fw.Rule{{Action: "SNAT"}}
			}
			if got := g.service.Run(t.Context()).Findings; len(got) != 1 || got[0].Check != check.SourceNAT || got[0].Note != tt.note {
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

func TestFarGatewayAnswersOnlyWhatTheACLAllows(t *testing.T) {
	m := newMesh(t)
	far := m[2]
	far.setPolicy(t, "allow from any to 10.2.0.9 tcp 22\nallow from site:s3 to any\nallow from any to 10.3.0.0/16\nallow from any to 192.0.2.0/24\ndeny from any to any")
	far.Report.Warn(check.ForeignFirewall, "table secret")
	far.neighbours = []hostnet.Neighbour{{Addr: addr("10.2.0.9"), Interface: "lan0", Failed: true}}
	flow := func(from, to string, port uint16) meshtypes.Flow {
		return meshtypes.Flow{From: addr(from), To: addr(to), Protocol: "tcp", Port: port}
	}
	for _, tt := range []struct {
		name string
		from trust.GatewayID
		flow meshtypes.Flow
		want *peerapi.Trace // nil: refused
	}{
		{"allowed", m[1].Self.ID, flow("10.1.0.1", "10.2.0.9", 22), &peerapi.Trace{Blocked: true, Checks: []string{"foreign-firewall"}, Absent: true, NextHop: far.own}},
		{"allowed, another organisation", m[4].Self.ID, flow("10.4.0.1", "10.2.0.9", 22), &peerapi.Trace{Blocked: true}},
		{"another port", m[1].Self.ID, flow("10.1.0.1", "10.2.0.9", 23), nil},
		{"another host", m[1].Self.ID, flow("10.1.0.1", "10.2.0.8", 22), nil},
		{"a ping", m[4].Self.ID, meshtypes.Flow{From: addr("10.4.0.1"), To: addr("10.2.0.9"), Protocol: "icmp"}, nil},
		{"the source of another site", m[1].Self.ID, flow("10.3.0.1", "10.2.0.9", 22), nil},
		{"a host of a third site", m[1].Self.ID, flow("10.1.0.1", "10.3.0.9", 22), nil},
		{"a host outside the mesh", m[3].Self.ID, flow("10.3.0.1", "192.0.2.1", 22), nil},
		{"an unknown gateway", trust.GatewayID{9}, flow("10.1.0.1", "10.2.0.9", 22), nil},
		{"no port", m[3].Self.ID, flow("10.3.0.1", "10.2.0.9", 0), nil},
		{"no flow", m[3].Self.ID, meshtypes.Flow{}, nil},
	} {
		var resp peerapi.Response
		err := far.service.HandleTrace(t.Context(), tt.from, peerapi.Request{Flow: tt.flow}, &resp)
		if tt.want == nil && (!errors.Is(err, errNotPermitted) || !reflect.ValueOf(resp).IsZero()) || tt.want != nil && !reflect.DeepEqual(resp.Trace, *tt.want) {
			t.Errorf("%s: %+v, %v; want %+v", tt.name, resp.Trace, err, tt.want)
		}
		if err := far.service.HandleObserve(t.Context(), tt.from, peerapi.Request{Flow: tt.flow}, &resp); (tt.want == nil) != errors.Is(err, errNotPermitted) {
			t.Errorf("%s: the request to observe gives %v", tt.name, err)
		}
	}
	if n, refused := len(far.echoes), far.Report.Counters()["api.refused"]; n != 0 || refused != 18 {
		t.Errorf("sent %d pings and counted %d refusals, want 0 and 18", n, refused)
	}
	running := far.observing.Load()
	if far.service.Close(); running != 2 || far.observing.Load() != 0 {
		t.Errorf("%d observations before Close and %d afterwards, want 2 and 0", running, far.observing.Load())
	}
}

// enforcing is a host with an intact firewall.
type enforcing struct{}

func (enforcing) CountHits() error  { return nil }
func (enforcing) Unenforced() error { return nil }
