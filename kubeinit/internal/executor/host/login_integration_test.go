//go:build integration

package host

import (
	"slices"
	"sync"
	"testing"
	"time"
)

// Each host with a ProxyJump makes its own connection to the bastion. By default, the sshd of the bastion begins to
// drop connections when ten have not authenticated yet.
func TestManyHostsLogInThroughOneBastion(t *testing.T) {
	t.Parallel()
	const fastKex = "KexAlgorithms curve25519-sha256\n"
	home := t.TempDir()
	alias(t, newSSHD(t, fastKex+"MaxStartups 10\n"), home, "bastion", "User root")
	c := alias(t, newSSHD(t, fastKex), home, "target", "ProxyJump bastion")
	var hosts []Host
	for range 30 {
		hosts = append(hosts, open(t, c))
	}
	Login(t.Context(), slices.Values(hosts))
	var wg sync.WaitGroup
	for _, h := range hosts {
		wg.Go(func() { mustSay(t, h, "input", "cat") })
	}
	wg.Wait()
}

func TestConnectTimeoutOfSSHConfigLengthensTheLogin(t *testing.T) {
	t.Parallel()
	c := alias(t, newSSHD(t, ""), t.TempDir(), "slow", "ConnectTimeout 2m")
	c.ConnectTimeout = time.Nanosecond
	mustSay(t, open(t, c), "input", "cat")
}
