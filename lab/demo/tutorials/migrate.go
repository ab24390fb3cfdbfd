//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

const webServer = "198.51.100.80"

// probe is something that works with the old VPN.
type probe struct {
	from, what, want string
	try              func(ctx context.Context, from *netlab.Host) (string, error)
}

func flows() []probe {
	const hub, office = "192.168.10.2", "203.0.113.10"
	return flowProbes([][3]string{
		{"north-pc", "192.168.10.5", hub}, {"south-pc", "192.168.10.5", hub}, {"anna", "192.168.10.5", hub}, {"ben", "192.168.10.53", hub},
		{"north", "192.168.10.5", hub}, {"north-pc", hub, "192.168.20.5"}, {"anna", "10.8.0.1", "10.8.0.2"},
		{"north-pc", "192.168.30.5", "192.168.20.5"}, {"south-pc", "192.168.20.5", "192.168.30.5"},
		{"anna", "192.168.20.5", "10.8.0.2"}, {"ben", "192.168.30.5", "10.8.0.3"}, {"anna", "10.8.0.3", "10.8.0.2"},
		{"dc", "192.168.20.5", "192.168.10.53"}, {"dc", "192.168.30.5", "192.168.10.53"},
		{"anna", webServer, office}, {"ben", webServer, office}, {"south-pc", webServer, office}, {"south", webServer, office},
		{"north-pc", webServer, "203.0.113.20"}, {"nas", webServer, office},
	})
}

// flowProbes takes a host, a destination, and the source address that the destination must see.
func flowProbes(flows [][3]string) (out []probe) {
	for _, f := range flows {
		for _, network := range []string{"tcp", "udp"} {
			if network == "udp" && f[1] == "192.168.10.2" { // the server would answer from its address in the tunnel
				continue
			}
			out = append(out, probe{f[0], network + " to " + f[1], f[2], func(ctx context.Context, from *netlab.Host) (string, error) {
				return sourceSeen(ctx, from, network, f[1])
			}})
		}
	}
	return out
}

// names want the status and the last word of each answer.
func names() (out []probe) {
	status, record := regexp.MustCompile(`status: (\w+)`), regexp.MustCompile(`(?m)^[^;\s].*\s(\S+)$`)
	for _, client := range [][2]string{{"anna", "10.8.0.1"}, {"ben", "10.8.0.1 +tcp"}, {"south-pc", "10.9.0.5"}, {"north-pc", "192.168.10.53"}} {
		for _, q := range [][2]string{
			{"nas.corp.example", "NOERROR 192.168.10.5"}, {"files.corp.example", "NOERROR nas.corp.example. 192.168.10.5"},
			{"_ldap._tcp.corp.example SRV", "NOERROR nas.corp.example."}, {"-x 192.168.30.5", "NOERROR till.corp.example."},
			{"absent.corp.example", "NXDOMAIN"}, {"www.example.org", "NOERROR " + webServer},
		} {
			args := "@" + client[1] + " " + q[0]
			out = append(out, probe{client[0], "dig " + args, q[1], func(ctx context.Context, from *netlab.Host) (string, error) {
				text, err := from.Run(ctx, "dig", strings.Fields("+noall +comments +answer +tries=1 +time=2 "+args)...)
				var words []string
				for _, m := range slices.Concat(status.FindAllStringSubmatch(text, 1), record.FindAllStringSubmatch(text, -1)) {
					words = append(words, m[1])
				}
				return strings.Join(words, " "), err
			}})
		}
	}
	return out
}

// filler makes a TCP answer span many full segments.
var filler = strings.Repeat(" ", 64<<10)

// reflectSource has port 7 of an address answer with the client's address, until ctx ends.
func reflectSource(ctx context.Context, h *netlab.Host, addr string) error {
	l, err := h.Listen(ctx, "tcp", addr+":7")
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = l.Close() })
	p, err := h.ListenPacket(ctx, "udp", addr+":7")
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = p.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				fmt.Fprint(c, c.RemoteAddr().(*net.TCPAddr).IP, filler)
				_ = c.Close()
			}()
		}
	}()
	go func() {
		buf := make([]byte, 1)
		for _, from, err := p.ReadFrom(buf); err == nil; _, from, err = p.ReadFrom(buf) {
			_, _ = p.WriteTo([]byte(from.(*net.UDPAddr).IP.String()), from) // the client asks again
		}
	}()
	return nil
}

func sourceSeen(ctx context.Context, from *netlab.Host, network, to string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	c, err := from.Dial(ctx, network, to+":7")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { _ = c.Close() })
	if network == "tcp" {
		answer, err := io.ReadAll(c)
		return strings.TrimSuffix(string(answer), filler), err
	}
	buf := make([]byte, 64)
	if _, err := c.Write(buf[:1]); err != nil {
		return "", err
	}
	n, err := c.Read(buf)
	return string(buf[:n]), err
}

// try runs probes at the same time, and returns those that fail.
func (v *oldVPN) try(ctx context.Context, probes []probe) (failed []probe, err error) {
	var wg sync.WaitGroup
	errs := make([]error, len(probes))
	for i, p := range probes {
		wg.Go(func() {
			if got, err := p.try(ctx, v.Host(p.from)); err != nil || got != p.want {
				errs[i] = errors.Join(fmt.Errorf("%s, %s: got %.60q, want %q", p.from, p.what, got, p.want), err)
			}
		})
	}
	wg.Wait()
	for i, p := range probes {
		if errs[i] != nil {
			failed = append(failed, p)
		}
	}
	return failed, errors.Join(errs...)
}

// await repeats the probes, group by group, until each is as with the old VPN.
func (v *oldVPN) await(ctx context.Context, out io.Writer, when string, groups ...[]probe) error {
	start := time.Now()
	for _, probes := range groups {
		for pending, err := v.try(ctx, probes); err != nil; pending, err = v.try(ctx, pending) {
			if time.Since(start) > testwait.Deadline || sleep.For(ctx, time.Second) != nil {
				return fmt.Errorf("%s, %d of %d fail:\n%w", when, len(pending), len(probes), err)
			}
		}
	}
	fmt.Fprintf(out, "\n== %s: all flows and names work after %v\n", when, time.Since(start).Round(time.Second))
	return nil
}

// leaks returns the packets that each leakCounter has seen.
func (v *oldVPN) leaks(ctx context.Context) (map[string]int, error) {
	packets := make(map[string]int)
	for _, h := range v.Topology().Hosts {
		if h.Firewall == "" {
			continue
		}
		text, err := v.Host(h.Name).Run(ctx, "nft", "list", "table", "ip", "watch")
		if err != nil {
			return nil, err
		}
		_, rest, _ := strings.Cut(text, "counter packets ")
		count, _, _ := strings.Cut(rest, " ")
		if packets[h.Name], err = strconv.Atoi(count); err != nil {
			return nil, fmt.Errorf("leak counter of %s: %w", h.Name, err)
		}
	}
	return packets, nil
}

// followMigrations follows both guides, or only that of a part.
func followMigrations(ctx context.Context, out io.Writer, meshd, part string) error {
	if part != "" && part != "tunnels" && part != "server" {
		return fmt.Errorf("-only %s: want tunnels or server", part)
	}
	meshd, err := filepath.Abs(meshd)
	if err == nil && part != "server" {
		result := fmt.Sprintf("migrate: flows %d/%[1]d as before, names %d/%[2]d,", len(flows()), len(names()))
		err = runMigration(ctx, &reader{out: out}, tunnelsPage, company(), result, func(ctx context.Context, m *migration) error {
			return m.replaceTunnels(ctx, meshd)
		})
	}
	if err == nil && part != "tunnels" {
		err = followServerMigration(ctx, &reader{out: out}, meshd)
	}
	return err
}

// runMigration calls perform in a new laboratory. After a success it prints result, with the leaks and leftovers.
func runMigration(ctx context.Context, r *reader, page string, t netlab.Topology, result string, perform func(context.Context, *migration) error) error {
	steps, err := readPage(page)
	if err != nil {
		return err
	}
	world, err := netlab.Start(ctx, t)
	if err != nil {
		return err
	}
	m := &migration{oldVPN: &oldVPN{world, make(map[string]*netlab.Process)}, reader: r, steps: steps}
	ctx, cancel := context.WithCancel(ctx)
	err = perform(ctx, m)
	cancel()
	if p := m.units["meshd"]; err != nil && p != nil {
		fmt.Fprint(r.out, "\n== log of meshd\n", p.Log())
	}
	if err := errors.Join(append(r.mismatches, err, world.Close())...); err != nil {
		return err
	}
	if err := harness.Conclude(r.out, fmt.Sprintf("%s leaks %d,", result, m.leaked), append(m.leftovers, world.Leftovers()...)); err != nil || m.leaked == 0 {
		return err
	}
	return errors.New("packets have left outside the tunnels")
}

type migration struct {
	*oldVPN
	reader *reader
	steps  []step

	bare      string         // the hub without a VPN
	counted   map[string]int // the leaks before the migration
	leaked    int
	leftovers []string
}

// replaceTunnels replaces a running VPN by the commands of the guide, kills meshd once, and rolls back.
func (m *migration) replaceTunnels(ctx context.Context, meshd string) error {
	stop := slices.IndexFunc(m.steps, func(s step) bool { return s.command == "systemctl disable --now meshd" })
	if stop < 0 {
		return errors.New("the guide does not roll back")
	}
	await := func(when string) func(context.Context) error {
		return func(ctx context.Context) error { return m.await(ctx, m.reader.out, when, flows(), names()) }
	}
	return harness.Steps(ctx,
		func(ctx context.Context) error { return m.install(ctx, meshd, "hub") },
		m.installTunnels, m.snapshot,
		func(ctx context.Context) error {
			return m.systemctl(ctx, true, "openvpn-server@north", "openvpn-server@south", "wg-quick@wg0", "dnsmasq")
		},
		m.serve, await("with the old VPN"), m.resetLeaks,
		m.followIn(m.steps[:stop], m.hubShell), await("with meshd"),
		m.kill(flows()), await("after kill -9 and a start"), m.countLeaks,
		m.followIn(m.steps[stop:stop+2], m.hubShell), m.findLeftovers,
		m.followIn(m.steps[stop+2:], m.hubShell), await("after the rollback"))
}

func (m *migration) snapshot(ctx context.Context) (err error) {
	m.bare, err = m.Host("hub").Snapshot(ctx)
	return err
}

func (m *migration) findLeftovers(ctx context.Context) error {
	now, err := m.Host("hub").Snapshot(ctx)
	m.leftovers = netlab.DiffSnapshots(m.bare, now)
	return err
}

func (m *migration) resetLeaks(ctx context.Context) (err error) {
	m.counted, err = m.leaks(ctx)
	return err
}

func (m *migration) countLeaks(ctx context.Context) error {
	after, err := m.leaks(ctx)
	for host, total := range after {
		if n := total - m.counted[host]; n > 0 {
			m.leaked += n
			fmt.Fprintf(m.reader.out, "leaked: %d packets at %s\n", n, host)
		}
	}
	m.counted = after
	return err
}

func (m *migration) serve(ctx context.Context) error {
	errs := []error{reflectSource(ctx, m.Host("isp"), webServer)}
	for _, host := range []string{"hub", "nas", "dc", "north-pc", "south-pc", "ben"} {
		errs = append(errs, reflectSource(ctx, m.Host(host), ""))
	}
	return errors.Join(errs...)
}

// kill ends meshd, tries all flows so that they can leak, and starts meshd again.
func (m *migration) kill(flows []probe) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := m.units["meshd"].Kill(); err != nil {
			return err
		}
		_, _ = m.try(ctx, flows) // most of them fail
		return m.systemctl(ctx, true, "meshd")
	}
}

func (m *migration) hubShell(ctx context.Context, prompt, script string) (*netlab.Cmd, error) {
	switch words := strings.Fields(script); {
	case prompt != "hub":
		return nil, fmt.Errorf("the guide must not change %s", prompt)
	case strings.HasPrefix(script, "systemctl restart "):
		return m.shell(ctx, prompt, "true"), errors.Join(m.systemctl(ctx, false, words[2:]...), m.systemctl(ctx, true, words[2:]...))
	case len(words) > 3 && words[0] == "systemctl":
		return m.shell(ctx, prompt, "true"), m.systemctl(ctx, words[1] == "enable", words[3:]...)
	}
	return m.shell(ctx, prompt, script), nil
}

func (m *migration) followIn(steps []step, sh shell) func(context.Context) error {
	return func(ctx context.Context) error {
		return m.reader.follow(ctx, steps, sh, func(name, content string) error {
			old, err := m.Host("hub").ReadFile("/etc/meshd/" + name)
			if errors.Is(err, fs.ErrNotExist) {
				err = nil
			}
			return errors.Join(err, m.Host("hub").WriteFile("/etc/meshd/"+name, append(old, content...), 0o600))
		})
	}
}
