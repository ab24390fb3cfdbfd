//go:build integration

package meshlab_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// squidConf has Debian's rule for CONNECT, and requires the user "site" with the password "p@ss".
const squidConf = `http_port 3128
auth_param basic program /usr/lib/squid/basic_ncsa_auth /run/passwords
acl users proxy_auth REQUIRED
acl SSL_ports port 443
http_access deny CONNECT !SSL_ports
http_access allow users
http_access deny all
visible_hostname r1
dns_nameservers 127.0.0.1
pid_filename none
access_log none
cache_log /dev/null
netdb_filename none
pinger_enable off
cache deny all
shutdown_lifetime 0 seconds
`

// The router r1 forwards nothing, and runs Squid.
//
//	h1 -- gw1 -- r1 (Squid) -- gw3 (relayTLS) -- h3
func TestSiteWithOnlyAnHTTPProxyJoinsAndConnects(t *testing.T) {
	t.Parallel()
	topology, gateways := behindRelays()
	for i, h := range topology.Hosts {
		if h.Name == "r1" {
			topology.Hosts[i].Firewall = "table inet proxy_only { chain forward { type filter hook forward priority filter; policy drop; }; }\n"
		}
	}
	lab, ctx := newLab(t, topology), testwait.Context(t)
	r1, gw1 := lab.World().Host("r1"), lab.World().Host("gw1")
	for name, text := range map[string]string{
		"squid.conf": squidConf,
		"passwords":  "site:$apr1$lab$IVhxpLJ457zIQDMRFXrNA0\n", // openssl passwd -apr1
	} {
		if err := r1.WriteFile(filepath.Join("/run", name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	// The name keeps its shared memory apart from that of another Squid.
	squid, err := r1.Start(ctx, "squid", "-N", "-d1", "-n", fmt.Sprint("lab", os.Getpid()), "-f", "/run/squid.conf")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = squid.Stop(ctx) }() // it removes its shared memory
	if err := squid.WaitLog(ctx, "Accepting HTTP"); err != nil {
		t.Fatal(err)
	}
	conf := filepath.Join(t.TempDir(), "meshd.yaml")
	if err := os.WriteFile(conf, []byte("relayTLS: 443\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	lab.RunArgs = slices.Concat(lab.RunArgs, []string{"--config", conf})
	if err := lab.Up(ctx, "acme", gateways[:1]); err != nil { // gw3
		t.Fatal(err)
	}
	ticket, err := lab.Ticket(ctx, "gw3", gateways[2])
	if err != nil {
		t.Fatal(err)
	}
	meshd := func(password string, args ...string) *netlab.Cmd {
		cmd := gw1.Command(ctx, lab.Program(), append(args, "--state", lab.StateDir("gw1"))...)
		cmd.Env = append(os.Environ(), "NO_PROXY=", "no_proxy=", "HTTPS_PROXY=http://site:"+password+"@172.16.1.1:3128")
		cmd.Stdin = strings.NewReader(ticket + "\n")
		return cmd
	}
	const right, wrong = "p%40ss", "guessed"
	out, err := meshd(wrong, "join", "--timeout", "5s", "-").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "status 407") || strings.Contains(string(out), wrong) {
		t.Fatalf("join with a wrong password: %v: %s", err, out)
	}
	if out, err := meshd("100%", "join", "--timeout", "24h", "-").CombinedOutput(); err == nil || !strings.Contains(string(out), "HTTPS_PROXY is not valid") {
		t.Fatalf("join with a malformed HTTPS_PROXY: %v: %s", err, out)
	}
	if out, err := meshd(right, "join", "-").CombinedOutput(); err != nil {
		t.Fatalf("join: %v: %s\n%s", err, out, squid.Log())
	}
	refused, err := gw1.StartCommand(meshd(wrong, "run"))
	if err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, func() error {
		s, err := lab.Status(ctx, "gw1")
		if err == nil && !strings.Contains(strings.Join(s.Warnings, "\n"), "status 407") {
			err = fmt.Errorf("warnings %q", s.Warnings)
		}
		return err
	})
	if err := refused.Stop(ctx); err != nil || strings.Contains(refused.Log(), wrong) {
		t.Fatalf("%v: %s", err, refused.Log())
	}
	if _, err := gw1.StartCommand(meshd(right, "run")); err != nil {
		t.Fatal(err)
	}
	mustBeFull(t, lab, netlab.PingOptions{Hosts: []string{"h1", "h3"}})
	mustCopy(t, lab, "h1", "h3", 4<<20)
	if s, err := lab.Status(ctx, "gw1"); err != nil || len(s.Warnings) > 0 || !s.Peers[0].TLS {
		t.Errorf("%v: warnings %q, peers %+v", err, s.Warnings, s.Peers)
	}
}
