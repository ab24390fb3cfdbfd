package names

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func soaText(zone, primary string) string {
	return zone + ". 3600 SOA " + primary + ". admin.corp.example. 1 900 600 86400 3600"
}

// wantPrimary checks which server a dynamic update of a name would go to; "" if the reply has no SOA record.
func (g *gateway) wantPrimary(name, want string) {
	t := g.mesh.t
	t.Helper()
	g.cache.clear()
	reply := g.Answer(t.Context(), netip.IPv6Loopback(), new(dns.Msg).SetQuestion(name+".", dns.TypeSOA))
	var got string
	for _, rr := range answerOf(reply).all() {
		got += strings.TrimSuffix(rr.(*dns.SOA).Ns, ".")
		if rr.Header().Ttl > negativeTTL {
			t.Errorf("%v would outlast a failover", rr)
		}
	}
	if got != want || !isFinal(reply.Rcode) {
		t.Errorf("%s: want the primary server %q, got %v", name, want, reply)
	}
}

func TestSitesShareADomain(t *testing.T) {
	m := newMesh(t)
	branch := m.granted("branch", 9)
	var sites []*gateway
	var servers []*server
	for n := range 4 {
		sites = append(sites, m.granted(fmt.Sprint("s", n), n, "corp.example"))
		servers = append(servers, newServer(t, soaText("corp.example", fmt.Sprint("dc", n))))
	}
	for n, g := range sites {
		g.publish(meshtypes.Names{BackupServers: servers[n].at})
	}
	for n, g := range sites {
		g.wantPrimary("pc.corp.example", fmt.Sprint("dc", n))
	}
	servers[0].rcode.Store(dns.RcodeRefused)
	servers[1].rcode.Store(dns.RcodeServerFailure)
	sites[2].publish(meshtypes.Names{BackupServers: closedPort(t)})
	for _, g := range m.gateways {
		g.wantPrimary("pc.corp.example", "dc3")
	}
	for n, want := range []string{stateRefusing, stateFailing, stateDown, stateUp} {
		before := sites[n].Servers()[0].State
		sites[n].checkServers(t.Context())
		warns := len(sites[n].Report.Warnings()) > 0
		if got := sites[n].Servers()[0].State; before != stateUnknown || got != want || warns == (want == stateUp) {
			t.Errorf("site %d: %s and then %s, want %s; warning: %v", n, before, got, want, warns)
		}
	}
	sites[3].down = true
	_, err := branch.Lookup(t.Context(), "pc.corp.example")
	for _, want := range []string{"server of site s0 answers REFUSED", "answers gw-s1 with an error", "server of site s2 does not answer", "gw-s3 of site s3 is down"} {
		if !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	sites[3].down = false
	servers[0].rcode.Store(0)
	sites[0].checkServers(t.Context())
	sites[0].wantPrimary("pc.corp.example", "dc0")
}

func TestGrantedReverseZone(t *testing.T) {
	m := newMesh(t)
	one := m.granted("one", 1)
	two := m.granted("two", 2, "10.in-addr.arpa", "corp.example")
	m.ca.Organisation("uni")
	uni := m.granted("uni", 3)
	one.publish(meshtypes.Names{Hosts: hosts("nas 10.1.0.5 pc 10.1.0.7")})
	uni.publish(meshtypes.Names{})
	two.publish(meshtypes.Names{BackupServers: newServer(t, soaText("10.in-addr.arpa", "dc"),
		"7.0.1.10.in-addr.arpa. PTR pc.corp.example.", "7.0.3.10.in-addr.arpa. PTR foreign.corp.example.").at})
	for _, g := range m.gateways {
		g.want(lan, "10.1.0.7 PTR", "NOERROR pc.corp.example.")
		g.want(lan, "10.1.0.5 PTR", "NOERROR nas.one.planet.internal.")
		g.want(lan, "10.3.0.7 PTR", "NXDOMAIN")
		g.wantPrimary("5.0.1.10.in-addr.arpa", "dc")
		g.wantPrimary("5.0.2.10.in-addr.arpa", "dc")
		g.wantPrimary("pc.corp.example", "")
	}
}

func TestForwardersOverlap(t *testing.T) {
	const never = time.Hour
	const slow = 1700 * time.Millisecond
	for name, tc := range map[string]struct {
		delays        []time.Duration
		first, second time.Duration // virtual durations of two queries
	}{
		"slow":   {[]time.Duration{slow, slow, slow}, slow, slow},
		"silent": {[]time.Duration{never, never, 0}, 2 * maxAttemptDelay, 0},
	} {
		g := newMesh(t).granted("one", 1)
		synctest.Test(t, func(t *testing.T) {
			list := make([]forwarder, len(tc.delays))
			for i := range list {
				list[i].gateway[0] = byte(i)
			}
			query := func(want time.Duration) {
				ctx, cancel := context.WithTimeout(t.Context(), serverTimeout)
				defer cancel()
				began := time.Now()
				a, _ := g.forward(ctx, "", list, func(ctx context.Context, f forwarder) answer {
					select {
					case <-ctx.Done():
						return serverFailure
					case <-time.After(tc.delays[f.gateway[0]]):
						return nameError
					}
				})
				if took := time.Since(began); !isFinal(a.rcode) || took != want {
					t.Errorf("%s: code %d after %v, want an answer after %v", name, a.rcode, took, want)
				}
			}
			query(tc.first)
			query(tc.second)
			time.Sleep(holdDown)
			query(tc.first)
		})
	}
}

func TestServerWithoutEDNSOrWithoutTheZoneOfTheSite(t *testing.T) {
	m := newMesh(t)
	one := m.granted("one", 1)
	own := newServer(t, "pc.two.planet.internal. A 10.2.0.5")
	m.granted("two", 2).publish(meshtypes.Names{BackupServers: own.at})
	own.noEDNS.Store(true)
	one.want(lan, "pc.two.planet.internal A", "NOERROR 10.2.0.5")
	own.rcode.Store(dns.RcodeRefused)
	one.want(lan, "two.planet.internal A", "NOERROR")
	one.want(lan, "typo.two.planet.internal A", "NXDOMAIN")
	own.rcode.Store(dns.RcodeServerFailure)
	one.want(lan, "typo.two.planet.internal A", "SERVFAIL")
}

func TestServerThatBypassesTheExitNodeIsAFinding(t *testing.T) {
	one := newMesh(t).granted("one", 1)
	other := newServer(t)
	one.checkLeak(t.Context(), other.at)
	one.wantFinding("bypass the exit node")
	forward := func(query *dns.Msg) { one.Answer(t.Context(), netip.IPv6Loopback(), query) }
	other.before.Store(&forward)
	one.checkLeak(t.Context(), append(closedPort(t), other.at...))
	if found := one.Report.Findings(); len(found) > 0 {
		t.Errorf("findings %v", found)
	}
}
