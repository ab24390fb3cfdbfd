package meshnet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// pool makes a reusable ticket for ephemeral members.
func (m *testMesh) pool(site string) overlay.Ticket {
	return must(m.zurich.Mesh().Ticket(overlay.TicketRequest{
		Site: site, Uses: overlay.UnlimitedUses, Ephemeral: true, Pool: netip.MustParsePrefix("10.200.0.0/24"),
	}))
}

// replica starts an ephemeral member, and returns when all gateways know it.
func (m *testMesh) replica(ticket string) *meshnet.Gateway {
	defer time.Sleep(settle)
	return m.start(meshnet.Config{Ticket: ticket, Overlay: m.host()})
}

// greet sends a text on each connection of a listener.
func greet(l net.Listener, text string) {
	for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
		_, _ = io.WriteString(conn, text)
		_ = conn.Close()
	}
}

func fetch(t *testing.T, g *meshnet.Gateway, network, address string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	conn, err := g.DialContext(ctx, network, address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	text, err := io.ReadAll(conn)
	return string(text), err
}

func TestDialsSpreadOverTheReplicasThatAnswer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		ticket := mesh.pool("web").Text()
		var replicas []*meshnet.Gateway
		var listeners []net.Listener
		for i := range 3 {
			replicas = append(replicas, mesh.replica(ticket))
			listeners = append(listeners, must(replicas[i].Listen("tcp", ":80")))
			go greet(listeners[i], fmt.Sprint(i))
		}
		reaches := func(when string, want ...string) {
			t.Helper()
			var got []string
			for range 60 { // a fair choice misses one of three replicas once in 10^10 runs
				text, err := fetch(t, mesh.zurich, "tcp", "web:80")
				if err != nil {
					t.Fatalf("%s: %v", when, err)
				}
				got = append(got, text)
			}
			if slices.Sort(got); !slices.Equal(slices.Compact(got), want) {
				t.Errorf("%s: reached %q, want %q", when, got, want)
			}
		}
		reaches("all listen", "0", "1", "2")
		check(listeners[0].Close())
		reaches("one refuses", "1", "2")
		check(replicas[1].Mesh().SetACL([]string{"deny from any to any"}))
		time.Sleep(settle)
		reaches("one drops the packets", "2")
		check(replicas[1].Close())
		check(listeners[2].Close())
		time.Sleep(settle)
		if _, err := fetch(t, mesh.zurich, "tcp", "web:80"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("none listens: %v", err)
		}
	})
}

// A site's name is also how a user reaches its router, as with ssh.
func TestGatewayWithALANComesFirstInItsSite(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		mesh.join("office", "10.99.0.1/32")
		router := mesh.join("office", "10.1.0.0/16")
		defer must(router.Mesh().ProxyLAN([]netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}, func(context.Context, string, string) (net.Conn, error) {
			return nil, syscall.ECONNREFUSED
		}))()
		time.Sleep(settle)
		for range 30 {
			if got := must(mesh.zurich.Resolver().LookupNetIP(t.Context(), "ip6", "office")); len(got) != 2 || got[0] != router.Addrs()[0] {
				t.Fatalf("got %v, want %v first", got, router.Addrs()[0])
			}
		}
	})
}

func TestNameHasAllItsAddresses(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		app, client := mesh.join("app", "10.3.0.1/32", "10.4.0.0/24"), mesh.join("client", "10.5.0.1/32")
		check((*core.Mesh)(app.Mesh()).DNS().Publish(overlay.Names{Hosts: []overlay.HostName{
			{Name: "db", Addr: netip.MustParseAddr("10.4.0.9")}, {Name: "db", Addr: netip.MustParseAddr("10.3.0.1")},
		}}))
		time.Sleep(settle)
		go greet(must(app.Listen("tcp", "10.3.0.1:80")), "app")
		for range 10 {
			for _, to := range [][2]string{{"tcp", "app:80"}, {"tcp4", "gw-app:80"}, {"tcp", "db.app.example.internal:80"}} {
				if _, err := fetch(t, client, to[0], to[1]); err != nil {
					t.Fatal(err)
				}
			}
		}
		if _, err := fetch(t, client, "tcp6", "app:80"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("tcp6: %v", err)
		}
		if _, err := fetch(t, client, "tcp4", "zurich:80"); err == nil || !strings.Contains(err.Error(), "no reachable address for tcp4") {
			t.Errorf("tcp4 to a gateway without IPv4: %v", err)
		}

		for from, want := range map[*meshnet.Gateway][]netip.Addr{client: app.Addrs()[:2], mesh.zurich: app.Addrs()[:1]} { // zurich has no IPv4
			if got, err := from.Resolver().LookupHost(t.Context(), "App."); fmt.Sprint(got) != fmt.Sprint(want) {
				t.Errorf("got %v, %v, want %v", got, err, want)
			}
		}
		if got, err := client.Resolver().LookupIPAddr(t.Context(), "10.4.0.9"); len(got) != 1 || got[0].String() != "10.4.0.9" {
			t.Errorf("an address: got %v, %v", got, err)
		}
		_, err := client.Resolver().LookupHost(t.Context(), "localhost")
		if e, ok := errors.AsType[*net.DNSError](err); !ok || !e.IsNotFound || !errors.Is(err, overlay.ErrUnknownGateway) {
			t.Errorf("a name of the hosts file: %#v", err)
		}
	})
}

func TestDialNamesTheRuleThatDeniesIt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		mesh.join("db", "10.3.0.1/32")
		vault, client, job := mesh.join("vault"), mesh.join("client", "10.5.0.1/32"), mesh.replica(mesh.pool("ci").Text())
		check(mesh.zurich.Mesh().Trust().SetPolicy("allow from any to any tcp 80\ndeny from any to any\n"))
		check(vault.Mesh().SetACL([]string{"deny from any to any tcp 80", "allow from any to any tcp 22"}))
		time.Sleep(settle)
		for _, tc := range []struct {
			name     string
			from     *meshnet.Gateway
			to, rule string
		}{
			{"signed rule", client, "db:22", "line 2: deny from any to any"},
			{"by address", client, "10.3.0.1:22", "from 10.5.0.1"},
			{"ephemeral member", job, "db:22", "line 2: deny from any to any"},
			{"local rule", client, "vault:80", "local rule 1"},
			{"ephemeral members may not ask for local rules", job, "vault:80", ""},
		} {
			_, err := fetch(t, tc.from, "tcp", tc.to)
			op, _ := errors.AsType[*net.OpError](err)
			if denied := tc.rule != ""; op == nil || errors.Is(err, overlay.ErrDenied) != denied || op.Timeout() == denied || !strings.Contains(err.Error(), tc.rule) {
				t.Errorf("%s: got %v, want the rule %q", tc.name, err, tc.rule)
			}
		}
		if n := vault.Mesh().Status().Counters["api.refused"]; n != 0 {
			t.Errorf("%d requests were refused", n)
		}
		mesh.network.Partition([]netip.Addr{vault.Mesh().Self().Endpoints[0].Addr()})
		if _, err := fetch(t, client, "tcp", "vault:22"); err == nil || errors.Is(err, overlay.ErrDenied) {
			t.Errorf("a port that a local rule allows: %v", err)
		}
	})
}

func TestWhoIsTellsMembersWithOneNameApart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, mesh *testMesh) {
		ticket := mesh.pool("ci").Text()
		var callers [2]meshnet.Caller
		for i := range callers {
			job := mesh.replica(ticket)
			if callers[i] = must(mesh.zurich.WhoIs(job.Addrs()[1].String())); callers[i].ID.String() != job.Mesh().Self().ID {
				t.Errorf("got %+v, want the ID %s", callers[i], job.Mesh().Self().ID)
			}
			check(job.Close())
			time.Sleep(expiry)
		}
		if a, b := callers[0], callers[1]; a.Gateway != b.Gateway || a.ID == b.ID {
			t.Errorf("got %+v, want one name and two IDs", callers)
		}
	})
}
