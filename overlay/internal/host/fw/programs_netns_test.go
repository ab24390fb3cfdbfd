//go:build firewalls && integration && linux

package fw

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Programs keep their settings and sockets in these directories, which the tests have to
// themselves.
const private = `mount -t tmpfs none /run; mkdir -p /run/lock /run/dbus /run/firewalld /run/etc
	for d in ufw default firewalld; do cp -a /etc/$d /run/etc/; mount --bind /run/etc/$d /etc/$d; done
	mount -t tmpfs none /var/log; `

func TestCuresForPrograms(t *testing.T) {
	for _, tt := range []struct {
		name  string
		start func(*testing.T)
		want  []string // in the findings
	}{
		{"ufw", func(t *testing.T) { sh(t, "ufw --force enable") }, []string{"ip filter FORWARD: ", "ip6 filter FORWARD: "}},
		{"firewalld", startFirewalld, []string{"inet firewalld filter_FORWARD: "}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if !isolated(t) {
				return
			}
			lan, far := newWorld(t)
			sh(t, private)
			tt.start(t)
			if got := reachable(t, lan, far, 4) + reachable(t, lan, far, 6); got != "" {
				t.Errorf("%s lets pass %q without any setting", tt.name, got)
			}
			findings := diagnose(t)
			if len(findings) != len(tt.want) {
				t.Fatalf("got %v, want %q", findings, tt.want)
			}
			for i, f := range findings {
				if !f.Certain || !strings.HasPrefix(f.String(), tt.want[i]) {
					t.Errorf("got %v, want certainly %q", f, tt.want[i])
				}
				t.Log(sh(t, f.Fix)) // the second of ufw changes nothing
			}
			for _, family := range []int{4, 6} {
				if got := reachable(t, lan, far, family); got != "to from" {
					t.Errorf("after the cure, IPv%d passes %q:\n%s", family, got, sh(t, "nft list ruleset"))
				}
			}
			if left := diagnose(t); len(left) > 0 {
				t.Errorf("after the cure: %v", left)
			}
		})
	}
}

// startFirewalld starts it with a message bus of its own. All their processes end with
// the first one.
func startFirewalld(t *testing.T) {
	t.Helper()
	cmd := exec.Command("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec",
		"dbus-daemon --system --nofork --nopidfile & until [ -S /run/dbus/system_bus_socket ]; do :; done; firewalld --nofork --nopid")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var said strings.Builder
	cmd.Stdout, cmd.Stderr = &said, &said
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	for deadline := time.Now().Add(time.Minute); exec.Command("firewall-cmd", "--state").Run() != nil; {
		if time.Now().After(deadline) {
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
			t.Fatalf("firewalld does not start:\n%s", said.String())
		}
	}
}
