package attach

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

func TestDamagedCRLStopsOnlyItsServer(t *testing.T) {
	ca := newAuthority(t)
	dir := t.TempDir()
	cert, key := ca.issue(t, "gw", x509.ExtKeyUsageServerAuth)
	for name, text := range map[string][]byte{
		"cert": cert, "key": key, "ca": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.cert.Raw}), "crl": nil,
		"meshd.yaml": fmt.Appendf(nil, `{device: tun, openvpn: [{name: vpn, mode: server, listen: "%v", tls: {cert: cert, key: key, ca: ca},
  server: {subnet: 192.168.40.0/24, crl: crl, mssfix: 1200}}]}`, freePort(t)),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := conf.Load(filepath.Join(dir, "meshd.yaml")); err == nil {
		t.Error("the check accepts an empty CRL")
	}
	c, err := conf.LoadWithState(filepath.Join(dir, "meshd.yaml"), dir)
	if err != nil {
		t.Fatal(err)
	}
	w := newWorld(t)
	w.mustApply(t, Desired{OpenVPN: c.OpenVPN, BestEffort: true})
	if s := w.status("vpn"); s.State != StateDown || !strings.Contains(s.LastError, "CRL") {
		t.Errorf("status %+v", s)
	}

	without := c.OpenVPN[0]
	without.Server = new(*without.Server)
	without.Server.CRL = ""
	w = newWorld(t)
	w.mustApply(t, Desired{OpenVPN: []conf.OpenVPN{without}})
	if err := w.set.Apply(t.Context(), Desired{OpenVPN: c.OpenVPN}); err == nil || w.status("vpn").State != StateUp {
		t.Errorf("a reload that adds the CRL: error %v, status %+v", err, w.status("vpn"))
	}
	if got := w.mesh.attached()[0].ClampMTU; got != 1200-24 {
		t.Errorf("mssfix 1200 clamps to %d", got)
	}
}

func TestNoOtherNameKeepsAddressesFromWhichAConnectedClientMaySend(t *testing.T) {
	list := func(texts ...string) (prefixes []netip.Prefix) {
		for _, text := range texts {
			prefixes = append(prefixes, netip.MustParsePrefix(text))
		}
		return prefixes
	}
	bob := list("10.5.0.0/16", "10.8.0.2/32")
	got := certificatesOf([]openvpn.ClientStatus{{Name: "bob", Routes: bob}}, map[string][]netip.Prefix{
		"anna": list("10.5.1.0/24", "10.5.2.7/32", "10.0.0.0/8", "10.8.0.2/32", "10.8.0.3/32"), "bob": bob,
	})
	if want := (map[string][]netip.Prefix{"anna": list("10.8.0.3/32"), "bob": bob}); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOnlyAMissingCRLIsNoDamage(t *testing.T) {
	o := &conf.OpenVPN{Server: new(conf.Server)}
	o.Server.CRL = filepath.Join(t.TempDir(), "crl.pem")
	var crl crlFile
	if err := crl.refresh(o); err == nil || crl.damage() != nil {
		t.Errorf("a missing file: error %v, damage %v", err, crl.damage())
	}
	if err := os.WriteFile(o.Server.CRL, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := crl.refresh(o); err == nil || crl.damage() == nil {
		t.Errorf("an empty file: error %v, damage %v", err, crl.damage())
	}
}

func TestTextsAboutAServerFitTheCase(t *testing.T) {
	inPlace := &conf.OpenVPN{Server: new(conf.Server)}
	inPlace.Server.Source.File = "/server.conf"
	for got, want := range map[string]string{
		termsOf(inPlace): "which announces nothing",
		termsOf(&conf.OpenVPN{Server: new(conf.Server)}): "OpenVPN peer with []",
		writeFix(&os.PathError{Err: syscall.ENOSPC}):     "free space",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestOnlyClientsWithAnIrouteAreRouters(t *testing.T) {
	p := netip.MustParsePrefix
	connected := []openvpn.ClientStatus{{Name: "anna"}, {Name: "host", Prefixes: []netip.Prefix{p("192.168.3.7/32")}}}
	got := routersOf(connected, map[string][]netip.Prefix{
		"absent": {p("10.8.0.2/32"), p("192.168.2.0/24")},
		"anna":   {p("10.8.0.3/32")},
		"host":   {p("10.8.0.4/32"), p("192.168.3.7/32")},
	})
	const want = "[{[10.8.0.2/32] [192.168.2.0/24] invalid IP} {[10.8.0.4/32] [192.168.3.7/32] invalid IP}]"
	if fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}
