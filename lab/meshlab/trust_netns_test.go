//go:build integration

package meshlab_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// The commands of docs/trust.md, while packets go from a to b.
func TestDrillAfterTheTheftOfTheFounder(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	ctx := within(t, testLimit)
	lab, err := meshlab.StartInternet(ctx, meshd, meshlab.Site{Name: "old"}, meshlab.Site{Name: "a"}, meshlab.Site{Name: "b"})
	w := internet{lab, t}
	w.must(err)
	defer w.Close()
	says := func(host, stdin, command, want string) string {
		t.Helper()
		c := w.World().Host(host).Command(ctx, meshd, strings.Fields(command)...)
		c.Stdin = strings.NewReader(stdin)
		out, err := c.CombinedOutput()
		if t.Logf("%s$ meshd %s\n%s", host, command, out); !strings.Contains(string(out), want) {
			t.Fatalf("%v; want %q\n%v", err, want, w.Logs())
		}
		return strings.TrimSpace(string(out))
	}
	screen := says("gw-old", "", "init --state state --mesh acme --site old --prefix 10.0.1.0/24", "issuer add")
	secret := regexp.MustCompile(`\n  \S{43}\n`).FindString(screen)
	w.must(w.Run(ctx, "gw-old"))
	for site, prefix := range map[string]string{"a": "10.0.2.0/24", "b": "10.0.3.0/24"} {
		g := meshlab.Gateway{Host: "gw-" + site, Site: site, Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}}
		w.must(w.Add(ctx, "gw-old", g, "--for", says(g.Host, "", "key --state state", "=")))
	}
	_, _, err = w.WaitFull(ctx, netlab.PingOptions{}, nil)
	w.must(err)
	w.losesNothing(ctx, "new issuers and a new authority", func() {
		says("gw-b", "", "status", "gw-old; to add a second issuer")
		says("gw-old", "", "issuer add gw-a", "nothing was changed")
		says("gw-old", "", "issuer add gw-a --yes", "issuers: gw-a, gw-old")
		says("gw-a", "", "remove gw-old --stolen --yes", "meshd recover --stolen --without gw-old")
		says("gw-a", "\ufeffOur secret:"+strings.ReplaceAll(secret, "\n", " \r\n"), "recover --stolen --without gw-old --yes", "2 of 2 members have switched to it")
		says("gw-a", "", "issuer add gw-b --yes", "issuers: gw-a, gw-b")
		says("gw-a", "", "grants add gw-b 10.0.1.0/24", "has its certificate")
		says("gw-b", "", "grants release gw-b 10.0.1.0/24 --yes", "now has 10.0.3.0/24")
	})
	says("gw-b", "", "replace gw-a", "is up now")
	says("gw-a", "", "leave --yes", "it has left")
	says("gw-a", "", "status", "removed from the mesh")
	says("gw-b", "", "leave --yes", "no other issuer")
	says("gw-b", "", "events --since 1h", "it has left")
}

// The commands of docs/tutorial.md and docs/organisations.md, without any further flag.
func TestThreeNewOrganisationsReachNothingOfEachOther(t *testing.T) {
	t.Parallel()
	ctx := within(t, testLimit)
	sites := []string{"zurich", "uni-main", "lab-main"}
	lab, err := meshlab.StartInternet(ctx, meshd, meshlab.Site{Name: sites[0]}, meshlab.Site{Name: sites[1]}, meshlab.Site{Name: sites[2]})
	w := internet{lab, t}
	w.must(err)
	defer w.Close()
	run := func(site, stdin, command string) string {
		t.Helper()
		c := w.World().Host("gw-"+site).Command(ctx, meshd, strings.Fields(command)...)
		c.Stdin = strings.NewReader(stdin)
		out, err := c.Output()
		w.must(err)
		return string(out)
	}
	run("zurich", "", "init --state state --mesh acme --site zurich --prefix 10.0.1.0/24")
	w.must(w.Run(ctx, "gw-zurich"))
	for name, prefix := range map[string]string{"uni": "10.0.2.0/24", "lab": "10.0.3.0/24"} {
		ticket := run("zurich", "", fmt.Sprintf("ticket --org %s --site-prefix %[1]s- --prefix %s", name, prefix))
		run(name+"-main", ticket, fmt.Sprintf("join - --state state --site %s-main --prefix %s", name, prefix))
		w.must(w.Run(ctx, "gw-"+name+"-main"))
	}
	// reached lists the pairs of hosts and gateways between which a TCP SYN gets an answer.
	reached := func() (pairs []string) {
		for _, from := range sites {
			for i, to := range sites {
				if from == to {
					continue
				}
				var peer core.PeerStatus
				testwait.Until(t, func() (err error) {
					if peer, err = w.Peer(ctx, from, to); err == nil && peer.State != core.PeerUp {
						err = fmt.Errorf("%s is %s at %s", to, peer.State, from)
					}
					return err
				})
				lan, host := fmt.Sprintf("10.0.%d.1", i+1), fmt.Sprintf("10.0.%d.9", i+1)
				for _, flow := range [][2]string{{from, lan}, {from, host}, {"gw-" + from, lan}, {"gw-" + from, peer.Overlay.String()}} {
					_, err := w.World().Host(flow[0]).Dial(within(t, 500*time.Millisecond), "tcp", net.JoinHostPort(flow[1], "445"))
					if errors.Is(err, syscall.ECONNREFUSED) {
						pairs = append(pairs, flow[0]+" to "+to)
					}
				}
			}
		}
		return pairs
	}
	if got := reached(); got != nil {
		t.Errorf("new organisations connect: %q", got)
	}

	// The control: with imports on both sides and a rule, all four flows pass from uni to the founder, and no others.
	for site, entry := range map[string]string{"zurich": "{prefix: 10.0.2.0/24, from: uni}", "uni-main": "{prefix: 10.0.1.0/24, from: acme}"} {
		run(site, strings.Replace(run(site, "", "export"), "imports: []", "imports: ["+entry+"]", 1), "apply -")
	}
	run("zurich", "allow from org:uni to any tcp 445", "policy set - --yes")
	testwait.Until(t, func() error {
		want := []string{"uni-main to zurich", "uni-main to zurich", "gw-uni-main to zurich", "gw-uni-main to zurich"}
		if got := reached(); !slices.Equal(got, want) {
			return fmt.Errorf("with a rule for uni, these connect: %q", got)
		}
		return nil
	})
}

func TestEveryKeyRollsOverUnderACopy(t *testing.T) {
	t.Parallel()
	ctx := within(t, testLimit)
	w := newInternet(ctx, t, meshd, meshlab.Site{Name: "first"}, meshlab.Site{Name: "a"}, meshlab.Site{Name: "b", NATs: meshlab.Symmetric})
	gap, err := w.RollOver(ctx, "a", "b")
	w.must(err)
	t.Log("longest gap", gap)
}

func TestSessionsArePostQuantumAgainAfterACrash(t *testing.T) {
	t.Parallel()
	testwait.Timed(t)
	ctx := within(t, testLimit)
	w := newInternet(ctx, t, meshd, meshlab.Site{Name: "a"}, meshlab.Site{Name: "b", Args: []string{"--datapath", "wireguard-go"}})
	secret := func() string { // as wireguard-go has it
		out, err := w.World().Host("gw-b").Run(ctx, "wg", "show", "pm0", "preshared-keys")
		if w.must(err); strings.Count(out, "=") != 2 {
			t.Fatal("no preshared key")
		}
		return out
	}
	w.losesNothing(ctx, "the agreement", func() { w.postQuantum(ctx, "a", "b") })
	before := secret()
	w.must(errors.Join(w.Kill("gw-a"), w.Run(ctx, "gw-a")))
	_, _, err := w.WaitFull(ctx, netlab.PingOptions{}, nil) // until b is up at a, its prefix is unreachable
	w.must(err)
	if w.postQuantum(ctx, "a", "b"); secret() == before {
		t.Error("the same secret")
	}
}

func TestKernelEnforcesWhatPolicyTestSays(t *testing.T) {
	t.Parallel()
	ctx := within(t, testLimit)
	w := newInternet(ctx, t, meshd, meshlab.Site{Name: "a"}, meshlab.Site{Name: "b"}, meshlab.Site{Name: "c"})
	w.must(w.SetACL(ctx, "b", meshlab.UnmatchedRules(1990)+`allow from site:a to site:b tcp 22,8000-8080
allow from 10.0.3.0/24 to 10.0.2.9 tcp 80
allow from site:c to any icmp
deny from org:acme to site:b`, 4711))
	gateway, err := w.Peer(ctx, "a", "b")
	w.must(err)
	connect := func(from, to string, allowed bool) {
		t.Helper()
		wait := map[bool]time.Duration{true: testwait.Deadline, false: 300 * time.Millisecond}[allowed]
		if _, err := w.World().Host(from).Dial(within(t, wait), "tcp", to); errors.Is(err, syscall.ECONNREFUSED) != allowed {
			t.Errorf("%s to %s: %v", from, to, err)
		}
	}
	for flow, allowed := range map[string]bool{
		"a 10.0.2.9 22": true, "a 10.0.2.9 8080": true, "a 10.0.2.9 8081": false, "a 10.0.2.9 80": false,
		"c 10.0.2.9 80": true, "c 10.0.2.9 22": false, "c 10.0.2.1 80": false, "b 10.0.3.9 1": true,
	} {
		f := strings.Fields(flow)
		connect(f[0], f[1]+":"+f[2], allowed)
		if said, err := w.Meshd(ctx, "gw-c", "policy", "test", w.World().Host(f[0]).Addr().String(), f[1], "tcp", f[2]); err != nil || strings.HasPrefix(said, "allowed") != allowed {
			t.Errorf("%s: %s, %v", flow, said, err)
		}
	}
	connect("gw-a", netip.AddrPortFrom(gateway.Overlay, 22).String(), true)
	connect("gw-c", netip.AddrPortFrom(gateway.Overlay, 22).String(), false)
	_, err = w.World().Host("gw-c").Ping(ctx, gateway.Overlay)
	w.must(err)
	w.copies(ctx, "b", "a")
	w.must(w.SetACL(ctx, "b", "", 0))
	connect("c", "10.0.2.9:22", true)
}
