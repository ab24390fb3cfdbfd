package core_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// resolver knows some names. Others hang until whoever asks gives up.
type resolver struct {
	mu    sync.Mutex // guards known
	known map[string]netip.Addr
}

func (r *resolver) set(host string, addr netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.known == nil {
		r.known = make(map[string]netip.Addr)
	}
	r.known[host] = addr
}

func (r *resolver) lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	r.mu.Lock()
	addr, ok := r.known[host]
	r.mu.Unlock()
	switch {
	case !ok:
		<-ctx.Done()
		return nil, ctx.Err()
	case !addr.IsValid():
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return []netip.Addr{addr}, nil
}

// waitUp waits in virtual time until both gateways see each other.
func (w *world) waitUp(limit time.Duration) time.Duration {
	took, _ := advance(limit, func() bool { return w.converged(len(w.meshes)) == "" })
	return took
}

func TestGatewaysWhoseAddressesAllChangeFindEachOtherByName(t *testing.T) {
	t.Parallel()
	for _, named := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 10 * time.Millisecond}, Seed: 1})
			defer w.stop()
			w.start(1)
			w.waitUp(time.Minute)

			var dns resolver
			for i, m := range w.meshes {
				if err := m.Close(); err != nil {
					t.Fatal(err)
				}
				cfg := w.config(i)
				host := w.network.Host(underlay(i + 10))
				cfg.ListenPacket, cfg.LocalAddrs, cfg.LookupHost = host.ListenPacket, host.Addrs, dns.lookup
				if named {
					cfg.SeedNames = []string{[]string{"gw1.example.org:17946", "gw0.example.org:17946"}[i], "hangs.example.org:1"}
				}
				begin := time.Now()
				var err error
				if w.meshes[i], err = core.Open(t.Context(), cfg); err != nil {
					t.Fatal(err)
				}
				if took := time.Since(begin); took > 0 {
					t.Errorf("Open waited %v for a resolver", took)
				}
			}
			time.Sleep(3 * time.Minute) // virtual: the provider of the names is late
			dns.set("gw0.example.org", underlay(10))
			dns.set("gw1.example.org", underlay(11))
			took := w.waitUp(10 * time.Minute)
			if found := took < 90*time.Second; found != named {
				t.Errorf("with names: %v. Found each other: %v, after %v", named, found, took)
			}
		})
	}
}

func TestOwnNameIsAnnouncedAsTheAddressItLeadsTo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var dns resolver
		public, moved := netip.MustParseAddr("203.0.113.9"), netip.MustParseAddr("203.0.113.10")
		dns.set("gw.example.org", public)
		dns.set("gw.debian.example.org", netip.MustParseAddr("127.0.1.1"))
		dns.set("gone.example.org", netip.Addr{})
		network := overlaytest.NewNetwork(overlaytest.Options{Seed: 1})
		host := network.Host(underlay(0))
		m, err := core.Open(t.Context(), core.Config{
			Store: mustInit(t, "one", "10.1.0.0/16"), Device: core.DeviceNone, Port: 17946,
			ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs, LookupHost: dns.lookup,
			EndpointNames: []string{"gw.example.org:9", "gw.debian.example.org:9", "gone.example.org:9"},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		first := func() netip.AddrPort { return m.Status().Self.Endpoints[0] }
		time.Sleep(5 * time.Second) // virtual
		if got, want := first(), netip.AddrPortFrom(public, 9); got != want {
			t.Errorf("first endpoint %v, want %v", got, want)
		}
		warnings := strings.Join(m.Status().Warnings, "\n")
		for _, want := range []string{"gw.debian.example.org:9 is of no use now: it leads to 127.0.1.1", "gone.example.org:9 is of no use now: lookup gone.example.org: no such host"} {
			if !strings.Contains(warnings, want) {
				t.Errorf("warnings %q, want %q", warnings, want)
			}
		}
		dns.set("gw.example.org", moved)
		time.Sleep(6 * time.Minute) // virtual
		if got, want := first(), netip.AddrPortFrom(moved, 9); got != want {
			t.Errorf("first endpoint after a change %v, want %v", got, want)
		}
		dns.set("gw.example.org", netip.Addr{}) // the resolver is behind the line that is down
		time.Sleep(6 * time.Minute)             // virtual
		if got, want := first(), netip.AddrPortFrom(moved, 9); got != want {
			t.Errorf("first endpoint while the name is gone %v, want %v", got, want)
		}
	})
}

func TestParseHostPort(t *testing.T) {
	for text, want := range map[string]string{
		"gw.example.org:17946":                  "",
		"GW_1.dyn.example.org.:1":               "",
		"localhost:17946":                       "",
		"gw.example.org":                        "no port",
		"gw.example.org:":                       "port",
		"gw.example.org:0":                      "port",
		"gw.example.org:http":                   "port",
		"203.0.113.300:17946":                   "neither",
		"203.0.113:17946":                       "neither",
		"2001:db8::7:17946":                     "neither",
		"https://gw.example.org:17946":          "neither",
		"gw.example.org:17946/":                 "port",
		"gw..example.org:1":                     "neither",
		"-gw.example.org:1":                     "neither",
		"gw example.org:1":                      "neither",
		":17946":                                "neither",
		"":                                      "neither",
		"gw.müller.example:1":                   "xn--",
		strings.Repeat("a", 64) + ".org:1":      "neither",
		strings.Repeat("a.", 127) + "example:1": "neither",
	} {
		_, _, err := core.ParseHostPort(text)
		if err == nil && want != "" || err != nil && (want == "" || !strings.Contains(err.Error(), want)) {
			t.Errorf("ParseHostPort(%q): %v, want %q", text, err, want)
		}
	}
	err := core.Config{Store: new(core.MemStore), SeedNames: []string{"gw"}}.Validate()
	if err == nil || errors.Is(err, core.ErrClosed) || !strings.Contains(err.Error(), `"gw" has no port; want HOST:PORT`) {
		t.Errorf("Validate: %v", err)
	}
}

func TestKnownAddressesAreTriedForEver(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 10 * time.Millisecond}, Seed: 1})
		defer w.stop()
		w.start(1)
		w.waitUp(time.Minute)
		w.network.Cut(underlay(0), underlay(1))
		w.network.Cut(underlay(1), underlay(0))
		time.Sleep(50 * time.Hour) // virtual: past the prober's lostAfter, which a step of the wall clock would not reach
		w.network.Heal()
		w.network.Mend(underlay(0), underlay(1))
		w.network.Mend(underlay(1), underlay(0))
		if took := w.waitUp(10 * time.Minute); took > 90*time.Second {
			t.Errorf("two days later they found each other after %v", took)
		}
	})
}

func FuzzParseHostPort(f *testing.F) {
	for _, text := range []string{"gw.example.org:17946", "203.0.113.7:1", "[2001:db8::7]:1", "a:b:c", "xn--mller-kva.example.:65535", "\x00:1"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		host, port, err := core.ParseHostPort(text)
		if err != nil {
			return
		}
		if _, err := netip.ParseAddr(host); err == nil || port == 0 || strings.ContainsAny(host, " :/[]%\x00") {
			t.Errorf("%q gave host %q and port %d", text, host, port)
		}
		again, p, err := core.ParseHostPort(net.JoinHostPort(host, strconv.Itoa(int(port))))
		if err != nil || again != host || p != port {
			t.Errorf("%q does not survive: %q, %d, %v", text, again, p, err)
		}
	})
}

func TestTicketLeadsToAnIssuerWhoseAddressHasChanged(t *testing.T) {
	t.Parallel()
	const name = "gw.example.org:17946"
	for _, offline := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var dns resolver
			network, store := overlaytest.NewNetwork(overlaytest.Options{Seed: 1}), mustInit(t, "one", "10.1.0.0/16")
			openAt := func(addr netip.Addr) *core.Mesh {
				dns.set("gw.example.org", addr)
				host := network.Host(addr)
				m, err := core.Open(t.Context(), core.Config{
					Store: store, Device: core.DeviceNone, Port: 17946,
					ListenPacket: host.ListenPacket, LocalAddrs: host.Addrs, LookupHost: dns.lookup, EndpointNames: []string{name},
				})
				if err != nil {
					t.Fatal(err)
				}
				return m
			}
			request := core.TicketRequest{Site: "two", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}}
			var ticket core.Ticket
			var err error
			if offline {
				ticket, err = core.NewTicket(store, request, []netip.AddrPort{endpoint(0)}, name)
			} else {
				m := openAt(underlay(0))
				ticket, err = m.Ticket(request)
				err = errors.Join(err, m.Close())
			}
			if err != nil {
				t.Fatal(err)
			}
			defer openAt(underlay(10)).Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			options := core.JoinOptions{ListenPacket: network.Host(underlay(1)).ListenPacket, LookupHost: dns.lookup}
			if _, err := core.Join(ctx, new(core.MemStore), ticket, options); err != nil {
				t.Errorf("offline: %t: %v", offline, err)
			}
		})
	}
}
