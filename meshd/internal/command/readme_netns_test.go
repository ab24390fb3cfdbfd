//go:build integration

package command

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

// newReadmeTopology is the world that the README speaks of, with a host on each
// LAN:
//
//	desk10 ── zurich ── internet ── lagos ── desk20
//	192.168.10.0/24  203.0.113.0/24  192.168.20.0/24
//
// kyoto, with desk30 in 10.20.1.0/24, belongs to another organisation.
func newReadmeTopology() netlab.Topology {
	prefixes := func(s string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(s)} }
	router := func(name, lan, outside, inside string) netlab.HostSpec {
		return netlab.HostSpec{Name: name, Interfaces: []netlab.Iface{
			{Net: "internet", Name: "eth0", Addrs: prefixes(outside)}, {Net: lan, Name: "eth1", Addrs: prefixes(inside)},
		}}
	}
	desk := func(name, lan, addr, gateway string) netlab.HostSpec {
		return netlab.HostSpec{
			Name: name, Interfaces: []netlab.Iface{{Net: lan, Name: "eth0", Addrs: prefixes(addr)}}, Gateways: []netip.Addr{netip.MustParseAddr(gateway)},
		}
	}
	return netlab.Topology{
		Nets: []netlab.Net{
			{Name: "internet", Prefixes: prefixes("203.0.113.0/24")}, {Name: "lan10", Prefixes: prefixes("192.168.10.0/24")}, {Name: "lan20", Prefixes: prefixes("192.168.20.0/24")},
			{Name: "lan30", Prefixes: prefixes("10.20.1.0/24")},
		},
		Hosts: []netlab.HostSpec{
			router("zurich", "lan10", "203.0.113.10/24", "192.168.10.1/24"), router("lagos", "lan20", "203.0.113.20/24", "192.168.20.1/24"),
			desk("desk10", "lan10", "192.168.10.50/24", "192.168.10.1"), desk("desk20", "lan20", "192.168.20.50/24", "192.168.20.1"),
			router("kyoto", "lan30", "203.0.113.30/24", "10.20.1.1/24"), desk("desk30", "lan30", "10.20.1.50/24", "10.20.1.1"),
		},
	}
}

// newUser types what a page says, and knows nothing else.
type newUser struct {
	t     *testing.T
	meshd string
}

// installation stands in for the package. Its systemctl knows the one command of the pages.
const installation = `for d in /var/lib /var/log /etc; do mount -t tmpfs tmpfs $d; done; mkdir bin; ln -s "$meshd" bin/meshd
echo '[ "$*" = "enable --now meshd" ] && meshd run 2>>/var/log/meshd.log &' >bin/systemctl; chmod +x bin/systemctl`

// prepare gives a host a disk of its own, with the program installed.
func (s newUser) prepare(h *netlab.Host) {
	s.t.Helper()
	code, _, stderr := shell(s.t, h, s.meshd, installation)
	if code != 0 {
		s.t.Fatalf("prepare %s: %s", h.Name(), stderr)
	}
}

// types runs commands with input and returns all that a terminal would show.
func (s newUser) types(h *netlab.Host, commands, input string) string {
	s.t.Helper()
	if err := h.WriteFile("typed", []byte(commands), 0o600); err != nil {
		s.t.Fatal(err)
	}
	if err := h.WriteFile("input", []byte(input), 0o600); err != nil {
		s.t.Fatal(err)
	}
	// What goes on in the background keeps the screen, which is a file here.
	_, out, _ := shell(s.t, h, s.meshd, `PATH="$PWD/bin:$PATH"; sh typed <input >screen 2>&1 || true; cat screen`)
	return out
}

var (
	manySpaces = regexp.MustCompile(` +`)
	figures    = regexp.MustCompile(`\b[0-9.]+(ms|s|k?B)\b|\([0-9a-f]{16}\)|fd[0-9a-f:]{20,}|20[0-9-]+ [0-9:]+ UTC \([0-9dhms]+ left\)`)
)

// shows reports whether every line of a page is on a screen, in this order.
// Measured figures differ, and so do columns with them.
func shows(screen, page string) (missing string) {
	plain := func(s string) string {
		return strings.TrimSpace(manySpaces.ReplaceAllString(figures.ReplaceAllString(s, "N"), " "))
	}
	lines := strings.Split(screen, "\n")
	for want := range strings.Lines(page) {
		for len(lines) > 0 && plain(lines[0]) != plain(want) {
			lines = lines[1:]
		}
		if len(lines) == 0 {
			return want
		}
	}
	return ""
}

// codeBlocks returns the indented blocks of a section of a page.
func codeBlocks(t *testing.T, page, heading string) []string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("../../..", page))
	if err != nil {
		t.Fatal(err)
	}
	_, part, _ := strings.Cut(string(b), "\n## "+heading+"\n")
	part, _, _ = strings.Cut(part, "\n## ")
	var blocks []string
	for _, block := range regexp.MustCompile(`(?m)(^    .*\n)+`).FindAllString(part, -1) {
		blocks = append(blocks, regexp.MustCompile(`(?m)^    `).ReplaceAllString(block, ""))
	}
	return blocks
}

var ticketLine = regexp.MustCompile(`(?m)^pm1-.*$`)

func TestNewUserJoinsTwoSitesByTheReadme(t *testing.T) {
	t.Parallel()
	blocks := codeBlocks(t, "README.md", "Two sites in five minutes")
	if len(blocks) != 6 {
		t.Fatalf("%d blocks, want the package, the first site, join, the start, and the status in two:\n%q", len(blocks), blocks)
	}
	blocks = blocks[1:] // make e2e-tutorials installs the package
	w := netlabtest.Start(t, newReadmeTopology())
	s := newUser{t, program(t)}
	s.prepare(w.Host("zurich"))
	s.prepare(w.Host("lagos"))

	screen := s.types(w.Host("zurich"), blocks[0], "")
	ticket := ticketLine.FindString(screen)
	if ticket == "" || !strings.Contains(screen, "RECOVERY SECRET") {
		t.Fatalf("no ticket or no recovery secret:\n%s", screen)
	}
	screen = s.types(w.Host("lagos"), blocks[1], ticket+"\n")
	if !strings.Contains(screen, "joined mesh acme as gateway gw-lagos of site lagos with 192.168.20.0/24\n") {
		t.Fatalf("not joined:\n%s", screen)
	}
	screen = s.types(w.Host("lagos"), blocks[2], "")
	status := blocks[3] + blocks[4]
	testwait.Until(t, func() error {
		var err error
		switch missing := shows(screen, status); {
		case missing != "":
			err = fmt.Errorf("the page shows %q, the screen:\n%s", missing, screen)
		case strings.Contains(screen, failsClosed): // the gateway fetches the ACL only after its peer is up
			err = fmt.Errorf("the ACL has not arrived:\n%s", screen)
		default:
			return nil
		}
		screen = s.types(w.Host("lagos"), "meshd status\n", "")
		return err
	})
	t.Logf("the screen at the end:\n%s", screen)
	if strings.Contains(screen, "warning") || strings.Contains(screen, "dropped") {
		t.Errorf("want nothing alarming on a healthy mesh:\n%s", screen)
	}
	if _, err := w.Host("desk10").Ping(testwait.Context(t), netip.MustParseAddr("192.168.20.50")); err != nil {
		t.Errorf("hosts of both LANs do not reach each other: %v", err)
	}
	t.Run("Organisations", func(t *testing.T) { newUser{t, s.meshd}.joinOrganisations(w) })
}

// joinOrganisations adds a second organisation to the two sites.
func (s newUser) joinOrganisations(w *netlab.World) {
	s.prepare(w.Host("kyoto"))
	var ticket string
	for line := range strings.Lines(strings.Join(codeBlocks(s.t, "docs/organisations.md", "Add an organisation"), "")) {
		host, command, _ := strings.Cut(line, "$ ")
		withoutTerminal := strings.Replace(command, "meshd policy set", "meshd policy set --yes", 1)
		screen := s.types(w.Host(host), withoutTerminal, ticket+"\n")
		if strings.Contains(screen, "error:") {
			s.t.Fatalf("%s%s", line, screen)
		}
		ticket = ticketLine.FindString(screen)
	}
	for _, flow := range []struct{ from, to, verdict string }{
		{"lagos", "kyoto-main tcp 443", "allowed"},
		{"lagos", "kyoto-main tcp 22", "denied"},
		{"lagos", "zurich tcp 22", "allowed"},
		{"kyoto-main", "zurich tcp 443", "denied"},
		{"kyoto-main", "lagos tcp 443", "denied"},
	} {
		gateway := w.Host(strings.TrimSuffix(flow.from, "-main"))
		testwait.Until(s.t, func() error {
			if screen := s.types(gateway, "meshd policy test "+flow.from+" "+flow.to, ""); !strings.Contains(screen, flow.verdict+" by ") {
				return fmt.Errorf("%+v: %s", flow, screen)
			}
			return nil
		})
	}
	s.connects(w, "desk20", "desk30", "10.20.1.50:443", true)
	s.connects(w, "desk10", "desk30", "10.20.1.50:443", true)
	s.connects(w, "desk20", "desk10", "192.168.10.50:22", true)
	s.connects(w, "desk20", "desk30", "10.20.1.50:22", false)
	s.connects(w, "desk30", "desk10", "192.168.10.50:443", false)
	s.connects(w, "desk30", "desk20", "192.168.20.50:443", false)
}

// connects checks whether the host client can open a TCP connection to a listener at an address of the host server. An
// allowed connection may need several attempts while the ACL spreads. A denied connection has a single attempt.
func (s newUser) connects(w *netlab.World, client, server, address string, allowed bool) {
	s.t.Helper()
	listener, err := w.Host(server).Listen(s.t.Context(), "tcp", address)
	if err != nil {
		s.t.Fatal(err)
	}
	defer listener.Close()
	dial := func() error {
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
		defer cancel()
		conn, err := w.Host(client).Dial(ctx, "tcp", address)
		if err != nil {
			return fmt.Errorf("from %s: %w", client, err)
		}
		return conn.Close()
	}
	if allowed {
		testwait.Until(s.t, dial)
	} else if dial() == nil {
		s.t.Errorf("%s connects to %s, which no rule allows", client, address)
	}
}
