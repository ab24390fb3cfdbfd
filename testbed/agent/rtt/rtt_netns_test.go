//go:build integration

package rtt

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// TestMain runs the tests again in a new network namespace, because a Prober opens its sockets on any thread.
func TestMain(m *testing.M) {
	const inside = "RTT_TEST_NAMESPACE"
	if os.Getenv(inside) != "" {
		m.Run()
		return
	}
	const setup = `ip link set lo up && nft 'table ip t { chain c { type filter hook input priority 0; ip daddr 127.0.0.2 drop; }; }' && exec "$@"`
	cmd := exec.Command("sh", append([]string{"-c", setup, "sh"}, os.Args...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), inside+"=1"), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func TestProberMeasuresOrSaysWhyNot(t *testing.T) {
	p := NewProber(t.Context())
	for address, want := range map[string]string{"127.0.0.1": "", "::1": "", "127.0.0.2": "127.0.0.2 does not answer ICMP echo"} {
		testwait.Until(t, func() error {
			rtt, err := p.RTT(netip.MustParseAddr(address))
			if want == "" && rtt > 0 || want != "" && rtt == 0 && err != nil && strings.Contains(err.Error(), want) {
				return nil
			}
			return fmt.Errorf("%s: RTT %v, error %v; want the error %q", address, rtt, err, want)
		})
	}
}
