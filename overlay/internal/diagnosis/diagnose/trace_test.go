package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/check/checktest"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func noReply(f *flowtrace.Fates) { f[flowtrace.Reply] = flowtrace.Fate{} }

// stopsIn lets a kind of packet get no further than a hook. A request then has no reply.
func stopsIn(kind flowtrace.Kind, hook fw.Hook, passed bool, drops ...fw.Rule) func(*flowtrace.Fates) {
	return func(f *flowtrace.Fates) {
		if f[kind].Out, f[kind].Hook, f[kind].Passed, f[kind].Drops = "", hook, passed, drops; kind == flowtrace.Request {
			noReply(f)
		}
	}
}

var forwardRule = fw.Rule{Family: "ip", Table: "filter", Chain: "FORWARD", Position: 1, Iptables: "iptables"}

// outcome has the stages that are not ok.
func outcome(t Diagnosis) string {
	var words []string
	for _, s := range t.Stages {
		if s.State != passed {
			words = append(words, strings.TrimSpace(s.Name+" "+s.State+" "+s.Machine))
		}
	}
	return strings.Join(words, ", ")
}

func TestTraceNamesMachineAndStage(t *testing.T) {
	host := addr("10.2.0.9")
	silent := func(a flowtrace.Answers) func([]*gateway) {
		return func(m []*gateway) {
			a.Sent = true
			m[1].alter, m[2].alter, m[2].answers = noReply, noReply, &a
		}
	}
	const there, farLAN = " gw2 meshd doctor --from 10.1.0.2 --to 10.2.0.9 --port 22", "far-lan failed 10.2.0.9"
	const unseen = "far-gateway unknown gw2, far-lan unknown 10.2.0.9"
	for _, tt := range []struct {
		name         string
		protocol     string
		fault        func(m []*gateway)
		stages, want string
	}{
		{"healthy", "tcp", func([]*gateway) {}, "", ""},
		{"ACL", "tcp", func(m []*gateway) { m[2].setPolicy(t, "deny from site:s1 to any") }, "acl failed gw2", "acl-denied"},
		{"no path", "tcp", func(m []*gateway) { m[1].silent = []trust.GatewayID{m[2].Self.ID} }, "acl unknown gw2, path failed", "peer-down gw2 meshd doctor"},
		{"loss", "tcp", func(m []*gateway) { m[1].lossEvery = 3 }, "path failed", "packet-loss"},
		{"MTU", "icmp", func(m []*gateway) { m[1].pathMTU = 1300 }, "path failed", "mtu"},
		{"MTU of the far host", "icmp", func(m []*gateway) { m[1].hostMTU = 1300 }, farLAN, "host-mtu"},
		{"MTU, and the far gateway drops pings", "icmp", func(m []*gateway) { m[1].pathMTU, m[1].lost = 1300, []netip.Addr{m[2].Self.Overlay} }, "path failed", "mtu"},
		{"the MSS avoids a lower MTU", "tcp", func(m []*gateway) {
			m[1].hostMTU, m[1].alter = 1300, func(f *flowtrace.Fates) { f[flowtrace.Reply].First.MSS = 1260 }
		}, "", ""},
		{"a warning about the path", "tcp", func(m []*gateway) { m[1].Report.Scope("gw2").Warn(check.BlockedPath, "the path to gw2 loses 9%") },
			"", "blocked-path"},
		{"a warning that does not stop the flow", "tcp", func(m []*gateway) { m[2].Report.Warn(check.ForeignFirewall, "x") }, "", ""},
		{"a rule here", "tcp", func(m []*gateway) { m[1].alter = stopsIn(flowtrace.Request, fw.Forward, false, forwardRule) },
			"forwarding failed gw1", "firewall-rule iptables -t filter -I FORWARD -s 10.1.0.2/32 -d 10.2.0.9 -p tcp --dport 22 -j ACCEPT"},
		{"a rule here drops the reply", "tcp", func(m []*gateway) { m[1].alter = stopsIn(flowtrace.Reply, fw.Forward, false, forwardRule) },
			"return failed gw1", "firewall-rule iptables -t filter -I FORWARD -s 10.2.0.9/32 -d 10.1.0.2 -p tcp --sport 22 '!' --syn -j ACCEPT"},
		{"SNAT here", "tcp", func(m []*gateway) {
			m[1].alter = func(f *flowtrace.Fates) {
				f[flowtrace.Request].Last.From = netip.MustParseAddrPort("192.0.2.1:40000")
				f[flowtrace.Request].Changes = []fw.Rule{{Table: "nat", Chain: "POSTROUTING", Action: "SNAT", Iptables: "iptables"}}
			}
		}, "forwarding failed gw1", "source-nat iptables -t nat -I POSTROUTING -s 10.1.0.2/32 -d 10.2.0.9 -p tcp --dport 22 -j ACCEPT"},
		{"tc here", "tcp", func(m []*gateway) { m[1].alter = stopsIn(flowtrace.Request, fw.Postrouting, true) }, "forwarding failed gw1", "traffic-control"},
		{"routing there", "tcp", func(m []*gateway) { m[1].alter, m[2].alter = noReply, stopsIn(flowtrace.Reply, fw.Prerouting, true) }, "far-gateway failed gw2", "routing" + there},
		{"lost in the tunnel", "tcp", func(m []*gateway) {
			m[1].alter, m[2].alter = noReply, func(f *flowtrace.Fates) { *f = flowtrace.Fates{} }
		}, "path failed", "tunnel-loss"},
		{"the reply is lost in the tunnel", "tcp", func(m []*gateway) { m[1].alter = noReply }, "path failed", "tunnel-loss"},
		{"no route back", "tcp", func(m []*gateway) { m[1].alter, m[2].alter, m[2].noWayBack = noReply, noReply, true }, "far-gateway failed gw2", "far-gateway gw2 meshd doctor --to 10.1.0.2"},
		{"return route", "tcp", silent(flowtrace.Answers{Own: true}), farLAN, "return-route 10.2.0.9 " + routesOfSite2},
		{"the router address is on the standby", "tcp", func(m []*gateway) {
			silent(flowtrace.Answers{Own: true})(m)
			m[2].toStandby = m[2].Self.Granted()
		}, farLAN, "standby-forwarding"},
		{"another LAN sends to the standby", "tcp", func(m []*gateway) {
			silent(flowtrace.Answers{Own: true})(m)
			m[2].toStandby = []netip.Prefix{netip.MustParsePrefix("10.2.1.0/24")}
		}, farLAN, "return-route 10.2.0.9 " + routesOfSite2},
		{"asymmetric routing", "tcp", silent(flowtrace.Answers{Own: true, Remote: true, Resent: true, Direct: hostMAC, Back: routerMAC}), farLAN, "asymmetric-routing 10.2.0.9 " + routesOfSite2},
		{"a filtered port behind a router", "tcp", silent(flowtrace.Answers{Own: true, Remote: true, Direct: hostMAC, Back: routerMAC}), farLAN, "host-firewall"},
		{"host off", "tcp", silent(flowtrace.Answers{}), farLAN, "host-down"},
		{"two hosts", "tcp", silent(flowtrace.Answers{ARP: []hostnet.MAC{hostMAC, routerMAC}}), farLAN, "duplicate-address"},
		{"a wrong ARP entry", "tcp", silent(flowtrace.Answers{ARP: []hostnet.MAC{routerMAC}}), "far-gateway failed gw2", "neighbour" + there},
		{"a wrong ARP entry on the host", "tcp", func(m []*gateway) {
			m[1].alter = noReply
			m[2].alter = func(f *flowtrace.Fates) {
				stopsIn(flowtrace.Reply, fw.Ingress, true)(f)
				f[flowtrace.Reply].In = ""
			}
		}, "far-gateway failed gw2", "neighbour" + there},
		{"a silent UDP service", "udp", silent(flowtrace.Answers{Own: true, Remote: true}), "far-lan unknown 10.2.0.9", ""},
		{"port closed", "tcp", func(m []*gateway) {
			m[1].alter = func(f *flowtrace.Fates) { f[flowtrace.Reply].First.Refused = true }
			m[2].alter = m[1].alter
		}, farLAN, "port-closed"},

		{"a warning of a gateway without a packet socket", "tcp", func(m []*gateway) {
			m[1].alter, m[2].blind = noReply, true
			m[2].Report.Warn(check.ForeignFirewall, "x")
		}, unseen, "far-gateway gw2 meshd doctor"},
		{"no reply behind a peer without traces", "tcp", func(m []*gateway) { m[1].alter, m[2].old = noReply, true }, unseen, "no-answer"},
		{"no packet socket there", "tcp", func(m []*gateway) { m[1].alter, m[2].blind = noReply, true }, unseen, "no-answer"},
		{"no packet socket here", "tcp", func(m []*gateway) { m[1].blind = true }, "forwarding unknown gw1", ""},
		{"no packet socket here, and no reply", "tcp", func(m []*gateway) { m[1].blind, m[1].dial = true, context.DeadlineExceeded }, "forwarding unknown gw1, " + unseen, "no-answer"},
		{"no packet socket here, and a reset", "tcp", func(m []*gateway) { m[1].blind, m[1].dial = true, syscall.ECONNREFUSED }, "forwarding unknown gw1, " + unseen, "port-closed"},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMesh(t)
			m[2].neighbours = []hostnet.Neighbour{{Addr: host, Interface: "lan0", MAC: hostMAC}}
			tt.fault(m)
			flow := meshtypes.Flow{To: host, Protocol: tt.protocol}
			if tt.protocol != "icmp" {
				flow.Port = 22
			}
			got := m[1].service.Trace(t.Context(), flow)
			if outcome(got) != tt.stages || summary(got) != tt.want {
				t.Errorf("%s: %q with %q, want %q with %q\n%+v", tt.name, outcome(got), summary(got), tt.stages, tt.want, got)
			}
			if n := m[1].observing.Load() + m[2].observing.Load(); n != 0 {
				t.Errorf("%s: %d observations go on", tt.name, n)
			}
		})
	}
}

func TestAnswerOfTheFarGatewayItselfSaysNothingAboutItsLAN(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t)
		m[1].blind = true
		for _, want := range []string{"far-lan unknown", "far-gateway failed"} {
			for _, to := range []netip.Addr{m[2].Self.Overlay, m[2].own} {
				if got := outcome(m[1].service.Trace(t.Context(), meshtypes.Flow{To: to, Protocol: "icmp"})); !strings.Contains(got, want) {
					t.Errorf("to %v: stages %s, want %s", to, got, want)
				}
			}
			m[2].Report.Warn(check.ForeignFirewall, "x")
		}
	})
}

// observed has gateway 2 observe a flow from the LAN of another gateway.
func observed(t *testing.T, far, from *gateway) (peerapi.Trace, error) {
	var started, result peerapi.Response
	flow := meshtypes.Flow{From: from.own, To: addr("10.2.0.9"), Protocol: "tcp", Port: 22}
	err := far.service.HandleObserve(t.Context(), from.Self.ID, peerapi.Request{Flow: flow}, &started)
	if err == nil {
		err = far.service.HandleObserved(t.Context(), from.Self.ID, peerapi.Request{Token: started.Trace.Token}, &result)
	}
	return result.Trace, err
}

func TestAnotherOrganisationLearnsOnlyWhetherTheFlowStops(t *testing.T) {
	m := newMesh(t)
	for want, alter := range map[bool]func(*flowtrace.Fates){false: noReply, true: stopsIn(flowtrace.Request, fw.Forward, false, forwardRule)} {
		m[2].alter = alter
		if got, err := observed(t, m[2], m[4]); err != nil || !reflect.DeepEqual(got, peerapi.Trace{Blocked: want}) || len(m[2].examined) > 0 {
			t.Errorf("%+v, %v, and packets for %v; want only blocked %v", got, err, m[2].examined, want)
		}
	}
}

func TestHostIsPingedInThePeersNameOnlyIfTheACLAllowsIt(t *testing.T) {
	m := newMesh(t)
	m[2].alter = noReply
	m[2].setPolicy(t, "allow from any to any tcp 22\ndeny from any to any")
	if _, err := observed(t, m[2], m[1]); err != nil || len(m[2].examined) != 1 || m[2].examined[0].Remote.IsValid() {
		t.Errorf("examined %+v, %v", m[2].examined, err)
	}
}

func TestObservationsForPeersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t)
		far := m[2].service
		var last peerapi.Response
		for _, tt := range []struct {
			from *gateway
			want int
		}{{m[4], 3}, {m[1], 8}} { // the other organisation does not use up the share of this one
			accepted := 0
			for range 50 {
				req := peerapi.Request{Flow: meshtypes.Flow{From: tt.from.own, To: addr("10.2.0.9"), Protocol: "icmp"}}
				if err := far.HandleObserve(t.Context(), tt.from.Self.ID, req, &last); err == nil {
					accepted++
				} else if !errors.Is(err, errTooOften) {
					t.Fatal(err)
				}
			}
			if accepted != tt.want {
				t.Errorf("%d observations for %v, want %d", accepted, tt.from.own, tt.want)
			}
		}
		if err := far.HandleObserved(t.Context(), m[3].Self.ID, peerapi.Request{Token: last.Trace.Token}, &last); !errors.Is(err, errNotObserving) {
			t.Errorf("the result for another gateway: %v", err)
		}
		time.Sleep(watchLimit)
		if synctest.Wait(); m[2].observing.Load() != 0 {
			t.Errorf("%d observations outlast their limit", m[2].observing.Load())
		}
	})
}

func TestTextOfAFarGatewayIsNeverShownAsAFix(t *testing.T) {
	const text = "$(reboot)"
	returnRoute := []peerapi.Observed{{Check: check.ReturnRoute, Cause: "x\x1b[2J"}}
	for _, forged := range []peerapi.Trace{
		{Blocked: true, Checks: []string{text, "forwarding"}},
		{Arrived: true, Findings: []peerapi.Observed{{Check: checktest.Named(text), Cause: text}}},
		{Arrived: true, Findings: returnRoute, NextHop: addr("fe80::1%" + text)},
		{Arrived: true, Findings: returnRoute, NextHop: addr("192.0.2.66")}, // not its own
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMesh(t)
			m[1].alter, m[2].forged = noReply, &forged
			got := m[1].service.Trace(t.Context(), meshtypes.Flow{To: addr("10.2.0.9"), Protocol: "icmp"})
			if all := fmt.Sprint(got); len(got.Findings) != 1 || strings.Contains(all, text) || strings.Contains(all, "\x1b") || strings.Contains(got.Findings[0].Command, "via") {
				t.Errorf("%+v gives %s", forged, all)
			}
		})
	}
}

func TestFlowInTheNameOfAHostSaysNothingAboutItsFirewall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := newMesh(t)[1].service.Trace(t.Context(), meshtypes.Flow{From: addr("10.1.0.2"), To: addr("10.2.0.9"), Protocol: "tcp", Port: 22})
		if outcome(got) != "near-lan unknown 10.1.0.2" || len(got.Findings) > 0 || !strings.Contains(fmt.Sprint(got.Skipped), "nc -vz -w 3 10.2.0.9 22") {
			t.Errorf("%+v", got)
		}
	})
}

func TestDeadNextHopIsNotBlamedOnTheHost(t *testing.T) {
	n := neighbour{Host: flowtrace.Host{Addr: addr("10.2.0.9"), Hop: addr("10.2.1.254"), Link: "lan0"}}
	if f := newMesh(t)[2].service.explainHost(n, flowtrace.Answers{Sent: true}, false, true); f.Check != check.NextHop ||
		!slices.Contains(gatewayChecks, f.Check) {
		t.Errorf("%+v", f)
	}
}

func TestSourceWithoutARouteIsAProblem(t *testing.T) {
	got := newMesh(t)[1].service.Trace(t.Context(), meshtypes.Flow{From: addr("192.168.9.9"), To: addr("10.2.0.9"), Protocol: "icmp"})
	if outcome(got) != "route failed gw1" || summary(got) != "no-route" {
		t.Errorf("%+v", got)
	}
}

var attachedClient = []site.Attachment{{Interface: "lan0", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.1.0.2/32")}}}

func TestDropInOwnTableNamesTheRuleOfTheACL(t *testing.T) {
	for _, tt := range []struct{ policy, to, stages, want string }{
		{"deny from any to any", "10.1.0.9", "acl failed gw1", `at gw1: line 1: "deny from any to any"`},
		{"outbound deny from any to any", "10.4.0.9", "acl failed gw1", `"outbound allow from 10.1.0.2 to 10.4.0.9 tcp 22" before`},
		{"deny from any to any udp", "10.1.0.9", "forwarding failed gw1", "meshd's own table"},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := newMesh(t)[1]
			g.attached = attachedClient
			g.setPolicy(t, tt.policy)
			g.alter = func(f *flowtrace.Fates) {
				stopsIn(flowtrace.Request, fw.Prerouting, false, fw.Rule{Ours: true})(f)
				f[flowtrace.Request].Routed = ""
			}
			got := g.service.Trace(t.Context(), meshtypes.Flow{From: addr("10.1.0.2"), To: addr(tt.to), Protocol: "tcp", Port: 22})
			if outcome(got) != tt.stages || !strings.Contains(got.Findings[0].Cause+got.Findings[0].Fix, tt.want) {
				t.Errorf("%+v: %+v", tt, got)
			}
		})
	}
}

func TestFixOfADenialSaysWhereTheRuleBelongs(t *testing.T) {
	s := newMesh(t)[1].service
	trace := tracer{Service: s, far: s.ownRecord()}
	for rule, want := range map[string]string{"no rule allows this source": "to the ACL", "local rule 1: deny from any to any": "meshd.yaml"} {
		if got := trace.howToAllow(meshtypes.Verdict{Rule: rule}); !strings.Contains(got, want) {
			t.Errorf("%s: %s", rule, got)
		}
	}
}

func TestAttachedPeerWithoutARouteGetsNoAdviceForALAN(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newMesh(t)[1]
		g.attached = attachedClient
		g.answers = &flowtrace.Answers{Sent: true, Own: true}
		got := g.service.Trace(t.Context(), meshtypes.Flow{From: addr("10.1.0.2"), To: addr("10.2.0.9"), Protocol: "tcp", Port: 22})
		if summary(got) != check.ReturnRoute.String() || got.Findings[0].Fix != fixAttachedRoutes {
			t.Errorf("%+v", got)
		}
	})
}

func TestLinkToAnAddressWithinAnAttachedPrefix(t *testing.T) {
	g := newMesh(t)[1]
	g.attached = []site.Attachment{
		{Interface: "tun0", Local: []netip.Addr{addr("10.1.8.1")}, Prefixes: []netip.Prefix{netip.MustParsePrefix("10.1.8.0/24")}},
		{Interface: "tun1", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.1.8.128/25")}},
	}
	g.facts.Routes = hostnet.NewRouteTable(
		hostnet.HostRoute{Prefix: netip.MustParsePrefix("10.1.0.0/16"), Interface: "lan0"},
		hostnet.HostRoute{Prefix: netip.MustParsePrefix("10.1.8.64/26"), Interface: "lan0"},
	)
	for address, want := range map[string]string{"10.1.8.1": "", "10.1.8.65": "lan0", "10.1.8.2": "tun0", "10.1.8.130": "tun1"} {
		if got := g.service.linkTo(addr(address)); got != want {
			t.Errorf("%s: got %q, want %q", address, got, want)
		}
	}
}

func TestTraceNamesTheGatewayOfAnAbsentRouter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t)
		m[1].Add(m[2].Gateway.Record(func(r *record.Record) {
			r.Attached = []record.Attached{{Prefix: netip.MustParsePrefix("10.2.5.0/24")}}
		}))
		for to, want := range map[string]string{"10.2.5.9": "attachment-down gw2 meshd status", "10.2.6.9": "no-route"} {
			got := m[1].service.Trace(t.Context(), meshtypes.Flow{To: addr(to), Protocol: "icmp"})
			if summary(got) != want {
				t.Errorf("%s: got %q, want %q", to, summary(got), want)
			}
		}
	})
}

func TestSilentAttachedPeerOfAnotherGatewayIsTracedThere(t *testing.T) {
	s := newMesh(t)[2].service
	trace := tracer{Service: s, far: s.ownRecord()}
	trace.far.Attached = []record.Attached{{Prefix: netip.MustParsePrefix("10.2.8.0/24"), Connected: true}}
	trace.farTrace.Findings = []peerapi.Observed{{Check: check.NoAnswer}}
	for to, want := range map[string]string{"10.2.8.2": "meshd doctor --from 10.1.0.2 --to 10.2.8.2", "10.2.0.9": ""} {
		trace.Flow = meshtypes.Flow{From: addr("10.1.0.2"), To: addr(to)}
		if got := trace.farFindings(lanChecks)[0].Command; got != want {
			t.Errorf("%s: got %q, want %q", to, got, want)
		}
	}
}
