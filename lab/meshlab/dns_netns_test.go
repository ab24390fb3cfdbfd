//go:build integration && dns

package meshlab_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// recipe returns the block of docs/dns.md with a language tag.
func recipe(t *testing.T, tag string) string {
	t.Helper()
	block, err := meshlab.Recipe("../../docs/dns.md", tag)
	if err != nil {
		t.Fatal(err)
	}
	return block
}

// TestNamesWithRealResolvers runs the recipes of docs/dns.md:
//
//	nas .5 ─ 192.168.10.0/24 ─ zurich ─ 203.0.113.0/24 ─ lima ─ 192.168.20.0/24 ─ pc .5
//	                                          └─ laptop, without root
func TestNamesWithRealResolvers(t *testing.T) {
	t.Parallel()
	lab := newLab(t, lanTopology(
		lanSite{host: "nas", lan: "192.168.10", gateways: []string{"zurich"}},
		lanSite{host: "pc", lan: "192.168.20", gateways: []string{"lima"}},
		lanSite{host: "desk", lan: "192.168.30", gateways: []string{"laptop"}},
	))
	world, ctx := lab.World(), t.Context()
	start := func(host string, command ...string) *netlab.Process {
		p, err := world.Host(host).Start(ctx, command[0], command[1:]...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if t.Failed() {
				t.Log(meshlab.LogEnd(command[0], p))
			}
		})
		return p
	}
	hostsFile := mustWrite(t, lab, "zurich", "hosts", "127.0.0.1 localhost\n192.168.10.7 files\n")
	mustEnrol(t, lab, "zurich", "zurich", "192.168.10.0/24", recipe(t, "yaml\ndns:\n  hosts:")+"  hostsFile: "+hostsFile+"\n  server: 192.168.10.5\n")
	mustEnrol(t, lab, "lima", "lima", "192.168.20.0/24", "")
	mustEnrol(t, lab, "laptop", "laptop", "10.9.0.1/32", "device: netstack\nproxy: 1080\n")
	dnsmasq := func(host, config string) *netlab.Process {
		return start(host, "dnsmasq", "--no-daemon", "--no-resolv", "--no-hosts", "--stop-dns-rebind", "--bogus-priv", "--conf-file="+mustWrite(t, lab, host, "dnsmasq.conf", config))
	}
	dnsmasq("nas", recipe(t, "dnsmasq-zone")+"local=/corp.example/\nhost-record=dc.corp.example,192.168.10.5\n"+
		"cname=ldap.zurich.acme.internal,dc.corp.example\naddn-hosts="+mustWrite(t, lab, "nas", "hosts", "192.168.10.8 leased\n")+"\n")

	mustRun(t, lab, "zurich", meshd, "grants", "add", "zurich", "--domain", "corp.example")

	resolves := func(server string) {
		t.Helper()
		for query, want := range map[string]string{
			"+short nas.zurich.acme.internal":      "192.168.10.5",
			"+short +tcp nas.zurich.acme.internal": "192.168.10.5",
			"+short files.zurich.acme.internal":    "192.168.10.7",
			"+short leased.zurich.acme.internal":   "192.168.10.8",
			"+short -x 192.168.10.5":               "nas.zurich.acme.internal.",
			"+short -x 192.168.10.8":               "leased.zurich.acme.internal.",
			"typo.zurich.acme.internal":            "status: NXDOMAIN",
		} {
			mustPrint(t, lab, "pc", want, "dig -r @"+server+" "+query)
		}
	}
	resolves("192.168.20.1")
	mustPrint(t, lab, "pc", "status: REFUSED", "dig -r @192.168.20.1 printer.lan")
	mustPrint(t, lab, "pc", "192.168.10.5", "dig -r +short @192.168.10.1 nas.zurich.acme.internal")
	mustRun(t, lab, "laptop", "ip", "route", "add", "192.168.20.0/24", "via", "203.0.113.2")
	mustPrint(t, lab, "laptop", "status: REFUSED", "dig -r @192.168.20.1 nas.zurich.acme.internal") // from the internet
	mustPrint(t, lab, "lima", "files.zurich.acme.internal", meshd+" names")

	forwarder := dnsmasq("pc", recipe(t, "dnsmasq")+recipe(t, "dnsmasq-domain"))
	resolves("127.0.0.1")
	mustPrint(t, lab, "pc", "192.168.10.5", "dig -r +short @127.0.0.1 dc.corp.example")
	mustPrint(t, lab, "pc", "dc.corp.example.\n192.168.10.5", "dig -r +short @127.0.0.1 ldap.zurich.acme.internal")
	if err := forwarder.Kill(); err != nil {
		t.Fatal(err)
	}
	start("pc", "unbound", "-d", "-c", mustWrite(t, lab, "pc", "unbound.conf", `server:
  username: ""
  chroot: ""
  directory: ""
  pidfile: ""
  use-syslog: no
  private-address: 192.168.0.0/16
`+recipe(t, "unbound")))
	resolves("127.0.0.1")

	listener, err := world.Host("nas").Listen(ctx, "tcp", ":80")
	if err != nil {
		t.Fatal(err)
	}
	web := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, "hello ", r.Host) })}
	defer web.Close()
	go func() { _ = web.Serve(listener) }()
	mustPrint(t, lab, "laptop", "hello nas.zurich.acme.internal",
		"curl -qsS --noproxy none --proxy socks5h://127.0.0.1:1080 http://nas.zurich.acme.internal/")
	mustPrint(t, lab, "laptop", "hello dc.corp.example", "curl -qsS --noproxy none --proxy socks5h://127.0.0.1:1080 http://dc.corp.example/")

	mustWrite(t, lab, "zurich", "hosts", "192.168.10.77 files\n")
	mustPrint(t, lab, "pc", "192.168.10.77", "dig -r +short @192.168.20.1 files.zurich.acme.internal")

	// The host's /run and mounts are its own, so these daemons are not the machine's.
	root := os.Getenv("RESOLVED_ROOT")
	passwd := mustWrite(t, lab, "lima", "passwd", "root:x:0:0::/:/bin/false\nsystemd-resolve:x:990:990::/:/bin/false\n")
	mustRun(t, lab, "lima", "sh", "-ec", "mkdir -p /run/dbus /run/systemd; mount --bind "+passwd+" /etc/passwd")
	start("lima", "dbus-daemon", "--nofork", "--config-file", mustWrite(t, lab, "lima", "bus.conf", `<busconfig>
<listen>unix:path=/run/dbus/system_bus_socket</listen>
<policy context="default"><allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
</busconfig>`))
	mustPrint(t, lab, "lima", "system_bus_socket", "ls /run/dbus")
	start("lima", filepath.Join(root, "/lib/systemd/systemd-resolved"))
	mustPrint(t, lab, "lima", "pm0", "resolvectl dns")
	mustWrite(t, lab, "lima", "meshd.yaml", "dns: {resolved: true}\n")
	mustRun(t, lab, "lima", meshd, "reload")
	mustPrint(t, lab, "lima", "192.168.10.5", "dig -r +short @127.0.0.53 nas.zurich.acme.internal")
	mustPrint(t, lab, "lima", "nas.zurich.acme.internal.", "dig -r +short @127.0.0.53 -x 192.168.10.5")
	mustPrint(t, lab, "lima", "192.168.10.5", "dig -r +short @127.0.0.53 dc.corp.example")
	mustPrint(t, lab, "lima", "): no", "resolvectl default-route pm0")
	mustWrite(t, lab, "lima", "meshd.yaml", "")
	mustRun(t, lab, "lima", meshd, "reload")
	if out := mustRun(t, lab, "lima", "resolvectl", "domain") + mustRun(t, lab, "lima", "ss", "-Hlnu", "src", "192.168.20.1"); strings.Contains(out, "internal") || strings.Contains(out, ":53") {
		t.Errorf("without the key dns:\n%s", out)
	}
}
