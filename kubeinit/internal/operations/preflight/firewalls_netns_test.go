//go:build integration && firewalls

package preflight

import (
	"context"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
)

// privateDirs runs a command with the directory $0 in place of those where firewall programs keep
// their settings and sockets.
const privateDirs = `mount --bind "$0/run" /run; mount -t tmpfs none /var/log
for d in ufw default firewalld; do mount --bind "$0/$d" /etc/$d; done; exec "$@"`

// firewalledHost is host m1 with real firewall programs.
type firewalledHost struct {
	*labHost
	l   *lab
	dir string
}

func newFirewalledHost(t *testing.T) firewalledHost {
	t.Helper()
	l := newLab(t)
	l.expectTimeouts()
	h := firewalledHost{l.hosts["m1"].(*labHost), l, t.TempDir()}
	h.real, l.hosts["m1"] = true, h
	l.run("m1", "sh", "-ec", `cd "$0"; mkdir -p run/lock run/dbus; cp -a /etc/ufw /etc/default /etc/firewalld .`, h.dir)
	// m1 routes between a pod behind m2 and a client behind m3.
	l.run("m1", "sh", "-ec", `sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
		ip route add 10.128.5.1 via 10.1.0.12; ip route add 192.0.2.1 via 10.1.0.13`)
	l.run("m2", "sh", "-ec", "ip address add 10.128.5.1 dev lo; ip route add 192.0.2.1 via 10.1.0.11 src 10.128.5.1")
	l.run("m3", "sh", "-ec", "ip address add 192.0.2.1 dev lo; ip route add 10.128.5.1 via 10.1.0.11 src 192.0.2.1")
	return h
}

func (h firewalledHost) private(args ...string) []string {
	return append([]string{"unshare", "--mount", "sh", "-ec", privateDirs, h.dir}, args...)
}

func (h firewalledHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	if c.Args[0] == "sh" {
		c.Args = h.private(c.Args...)
	}
	return h.labHost.Run(ctx, c)
}

func (h firewalledHost) sh(script string) {
	h.l.t.Helper()
	h.l.run("m1", h.private("sh", "-ec", script)...)
}

// startFirewalld starts it with a message bus of its own. Their processes end with the first one.
func (h firewalledHost) startFirewalld() {
	args := h.private("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec",
		"dbus-daemon --system --nofork --nopidfile & until [ -S /run/dbus/system_bus_socket ]; do sleep 0.1; done; firewalld --nofork --nopid")
	cmd := h.h.Command(h.l.t.Context(), args[0], args[1:]...)
	if err := cmd.Start(); err != nil {
		h.l.t.Fatal(err)
	}
	h.l.t.Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGKILL); _ = cmd.Wait() })
	h.sh("for i in $(seq 120); do firewall-cmd --state && exit; sleep 1; done; exit 1")
}

// findings are those about blocked traffic.
func (h firewalledHost) findings() []Finding {
	_, findings := h.l.check()
	return slices.DeleteFunc(findings, func(f Finding) bool {
		return !strings.HasPrefix(f.ID.String(), "firewall-") && !strings.HasPrefix(f.ID.String(), "port-") && f.ID != check.ProbeFiltered &&
			f.ID != check.PathMissing
	})
}

// forwards counts the directions in which a TCP connection of the pod passes m1.
func (h firewalledHost) forwards() (n int) {
	for _, c := range [][3]string{{"m3", "m2", "10.128.5.1:0"}, {"m2", "m3", "192.0.2.1:0"}} {
		listener, err := h.l.w.Host(c[1]).Listen(h.l.t.Context(), "tcp", c[2])
		if err != nil {
			h.l.t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(h.l.t.Context(), 3*time.Second)
		if conn, err := h.l.w.Host(c[0]).Dial(ctx, "tcp", listener.Addr().String()); err == nil {
			conn.Close()
			n++
		}
		cancel()
		listener.Close()
	}
	return n
}

func startFirewall(h firewalledHost, name string) {
	switch name {
	case "ufw":
		h.sh("ufw --force enable")
	case "firewalld":
		h.startFirewalld()
	case "nft":
		h.sh(`nft 'table inet own { chain i { type filter hook input priority 0; ct state established,related accept; reject; }
			chain f { type filter hook forward priority 0; ct state invalid drop; counter log drop; }; }'`)
	default: // as in Oracle Cloud's images
		h.sh(name + " -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT; for c in INPUT FORWARD; do " +
			name + " -A $c -j REJECT --reject-with icmp-host-prohibited; done")
	}
}

func TestPrintedFixesOpenRealFirewalls(t *testing.T) {
	for _, name := range []string{"ufw", "firewalld", "iptables", "iptables-legacy", "nft"} {
		t.Run(name, func(t *testing.T) {
			h := newFirewalledHost(t)
			startFirewall(h, name)
			found := h.findings()
			if !slices.ContainsFunc(found, func(f Finding) bool { return f.ID == check.FirewallForwardDrop }) || len(found) < 5 ||
				h.forwards() != 0 {
				t.Fatalf("the firewall should block four ports and forwarding: %s", mustJSON(t, found))
			}
			// Which probes are blocked depends on who sends first, so a second round may be needed.
			for round := 0; round < 2 && len(found) > 0; round, found = round+1, h.findings() {
				for _, f := range found {
					if command, ok := strings.CutPrefix(f.Fix, "on m1: "); ok {
						t.Logf("round %d, %s: %s", round, f.ID, command)
						h.sh(command)
					}
				}
			}
			if n := h.forwards(); len(found) > 0 || n != 2 {
				t.Errorf("after the fixes, %d of 2 directions are forwarded, and check finds %s", n, mustJSON(t, found))
			}
		})
	}
}

func TestPrintedRulesOpenRealFirewalls(t *testing.T) {
	for _, kind := range []firewall.Kind{firewall.UFW, firewall.Firewalld} {
		t.Run(string(kind), func(t *testing.T) {
			h := newFirewalledHost(t)
			startFirewall(h, string(kind))
			text, err := firewall.Render(h.l.inv, kind)
			if err != nil {
				t.Fatal(err)
			}
			for range 2 { // administrators run them again after adding a host
				h.sh(strings.Split(text, "\n\n")[1])
			}
			if found, n := h.findings(), h.forwards(); len(found) > 0 || n != 2 {
				t.Errorf("%d of 2 directions are forwarded, and check finds %s", n, mustJSON(t, found))
			}
		})
	}
}
