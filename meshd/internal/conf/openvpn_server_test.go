package conf

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

func TestServerFaultsNameTheirLine(t *testing.T) {
	const entry = "device: tun\nopenvpn:\n- name: vpn\n  mode: server\n  listen: ':1194'\n  tls: {cert: c, key: k, ca: a}\n  server: {subnet: 10.8.0.0/24, %s}\n"
	for keys, want := range map[string]string{
		"range: 10.9.0.1-10.9.0.9": "is not within",
		"subnet6: 'fd08::/48'":     "/64 to /124",
		"push: ['a,b']":            "comma",
		"push: [cipher BF-CBC]":    "chooses",

		"clients: [{name: a}, {name: a}]":                                       "each client once",
		"clients: [{name: a, address: 10.8.0.1}]":                               "for a client",
		"clients: [{name: a, prefixes: [10.8.0.0/16]}]":                         "outside the subnets",
		"topology: net30, clients: [{name: a, address: 10.8.0.8}]":              "/30",
		"clients: [{name: a, address: 10.8.0.9}, {name: b, address: 10.8.0.9}]": "overlaps",
	} {
		_, err := Parse("f", fmt.Appendf(nil, entry, keys))
		if got := fmt.Sprint(err); !strings.HasPrefix(got, "f:7: ") || !strings.Contains(got, want) {
			t.Errorf("%s: %v, want %q", keys, err, want)
		}
	}
}

func mustCRL(t testing.TB) ([]*x509.Certificate, []byte) {
	t.Helper()
	public, private, _ := ed25519.GenerateKey(nil)
	ca := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCRLSign}
	der, err := x509.CreateCertificate(rand.Reader, ca, ca, public, private)
	if err == nil {
		ca, err = x509.ParseCertificate(der)
	}
	if err == nil {
		der, err = x509.CreateRevocationList(rand.Reader, &x509.RevocationList{Number: big.NewInt(1)}, ca, private)
	}
	if err != nil {
		t.Fatal(err)
	}
	return []*x509.Certificate{ca}, pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

func TestCRLMustBeCompleteAndSignedByTheCA(t *testing.T) {
	ca, crl := mustCRL(t)
	_, forged := mustCRL(t)
	for i, text := range [][]byte{crl, forged, nil, slices.Concat(crl, crl[:60])} {
		if _, err := parseCRLs(text, ca); (err == nil) != (i == 0) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestCRLOfVersion1IsVerified(t *testing.T) {
	public, private, _ := ed25519.GenerateKey(nil)
	algorithm := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 3, 101, 112}}
	now := time.Now().UTC()
	tbs, _ := asn1.Marshal([]any{algorithm, pkix.RDNSequence{}, now, []any{[]any{7, now}}})
	der, _ := asn1.Marshal([]any{asn1.RawValue{FullBytes: tbs}, algorithm, asn1.BitString{Bytes: ed25519.Sign(private, tbs), BitLength: 512}})
	text := pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
	ca, _ := mustCRL(t)
	if _, err := parseCRLs(text, ca); err == nil {
		t.Error("the CRL of another CA is accepted")
	}
	ca[0].PublicKey = public
	if lists, err := parseCRLs(text, ca); err != nil || lists[0].RevokedCertificateEntries[0].SerialNumber.Int64() != 7 {
		t.Errorf("got %v, %v", lists, err)
	}
}

func FuzzServerFiles(f *testing.F) {
	_, crl := mustCRL(f)
	f.Add(string(crl))
	f.Add("anna,10.8.0.2,\nDoe, J.,10.8.0.4,fd08::1002\r\nben,10.8.0.3\n")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := parseCRLs([]byte(text), nil); err == nil {
			t.Error("a CRL is accepted without a CA")
		}
		leases, _ := ParseLeases("f", text)
		for name, addr := range leases {
			if again, err := ParseLeases("f", fmt.Sprintf("%s,%v\n", name, addr)); again[name] != addr {
				t.Errorf("%q with %v is read back as %v, %v", name, addr, again, err)
			}
		}
	})
}

func TestOnlyAFileOfOpenVPN27OffersEpochs(t *testing.T) {
	for version, want := range map[serverconf.Version]bool{serverconf.V26: false, serverconf.V27: true} {
		const common = "dev tun\nca c\ncert c\nkey k\n"
		source := serverconf.Source{Version: version}
		server := OpenVPN{Server: &Server{Original: Original{Source: serverconf.Source{File: "/server.conf"}}}}
		server.take(serverconf.Parse(source, []byte(common+"server 10.8.0.0 255.255.255.0")).Server)
		source.Tunnel = true
		end := OpenVPN{End: new(Original)}
		end.take(serverconf.Parse(source, []byte(common+"tls-server\nifconfig 10.9.0.1 10.9.0.2")).Server)
		if server.ServerConfig().TLS.Epochs != want || end.Endpoint().TLS.Epochs != want {
			t.Errorf("%v: want %v for a server and for the end of a tunnel", version, want)
		}
	}
}

func TestKeysAndFileOfAServerKeepTheirDifferences(t *testing.T) {
	c, err := Parse("f", []byte(`{device: tun, openvpn: [{name: vpn, mode: server, listen: ':1194', tls: {cert: c, key: k, ca: a},
  server: {subnet: 10.8.0.0/24, clientToClient: true}}]}`))
	if err != nil {
		t.Fatal(err)
	}
	keys := c.OpenVPN[0]
	file := OpenVPN{Prefixes: keys.Prefixes, Server: &Server{Reloadable: Reloadable{MeshRoutes: true}}}
	file.Server.Source.File = "/server.conf"
	const text = "dev tun\nca c\ncert c\nkey k\ntopology subnet\nserver 10.8.0.0 255.255.255.0\nclient-to-client"
	file.take(serverconf.Parse(serverconf.Source{Version: serverconf.DefaultVersion}, []byte(text)).Server)
	for o, isFile := range map[*OpenVPN]bool{&keys: false, &file: true} {
		if want := []netip.Addr{netip.MustParseAddr("10.8.0.1")}; !slices.Equal(o.Server.Local, want) {
			t.Errorf("the server has the addresses %v, want %v", o.Server.Local, want)
		}
		if needsNoExit := o.Server.HostTunnel != nil; needsNoExit != isFile {
			t.Errorf("with a file %v: the host routes the clients: %v", isFile, needsNoExit)
		}
		if imitates := o.ServerConfig().Replacement != nil; imitates != isFile {
			t.Errorf("with a file %v: the server pushes OpenVPN's text: %v", isFile, imitates)
		}
		if pushed := o.MeshRoutes(o.Prefixes); (len(pushed) == 0) != isFile {
			t.Errorf("with a file %v: of its own prefixes, the server pushes %v", isFile, pushed)
		}
	}
}
