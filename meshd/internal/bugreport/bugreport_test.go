package bugreport

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// unpacked returns the files of the archive by name.
func unpacked(t testing.TB, r *Report, anonymise bool) map[string]string {
	t.Helper()
	var b bytes.Buffer
	if err := r.Write(&b, anonymise); err != nil {
		t.Fatal(err)
	}
	zipped, err := gzip.NewReader(&b)
	if err != nil {
		t.Fatal(err)
	}
	files := make(map[string]string)
	for archive := tar.NewReader(zipped); ; {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		text, readErr := io.ReadAll(archive)
		if err := errors.Join(err, readErr); err != nil {
			t.Fatal(err)
		}
		if files[path.Base(h.Name)] = string(text); strings.HasSuffix(h.Name, ".json") && !json.Valid(text) {
			t.Errorf("%s is no JSON any more: %s", h.Name, text)
		}
	}
}

func TestNoKindOfSecretGetsIntoTheArchive(t *testing.T) {
	key := make([]byte, 32)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(key)
	b64, hexed, recovery := base64.StdEncoding.EncodeToString(key), hex.EncodeToString(key), core.NewRecoverySecret().Reveal()
	const password = "hunter2x"
	for name, canary := range map[string]struct{ text, secret string }{
		"ticket":              {"pm1-" + base64.RawURLEncoding.EncodeToString(bytes.Repeat(key, 4)), base64.RawURLEncoding.EncodeToString(key)[:16]},
		"cut ticket":          {"PM1-" + password + "abc", password},
		"recovery, root key":  {recovery, recovery[10:30]},
		"WireGuard key":       {"PrivateKey = " + b64, b64[10:30]},
		"key in hex":          {"preshared_key=" + hexed, hexed[10:30]},
		"OpenVPN static key":  {"-----BEGIN OpenVPN Static key V1-----\n" + hexed[:32] + "\n" + hexed[32:] + "\n-----END OpenVPN Static key V1-----", hexed[40:60]},
		"one line of it":      {hexed[:32], hexed[5:25]},
		"TLS key":             {"-----BEGIN PRIVATE KEY-----\n" + b64 + "\n" + password + "\n-----END PRIVATE KEY-----", password},
		"age identity":        {"AGE-SECRET-KEY-1QQPQZRFR7ZZ2WCVUJ0S3X0VGHJKL", "ZZ2WCVUJ"},
		"password":            {"password: " + password, password},
		"passphrase":          {`MESHD_PASSPHRASE="two ` + password + `"`, password},
		"flag":                {"--secret " + password, password},
		"password of a proxy": {"socks5://anna:" + password + "@proxy:1080", password},
	} {
		config := filepath.Join(t.TempDir(), "meshd.yaml")
		quoted, _ := json.Marshal(canary.text)
		yaml := "# " + strings.ReplaceAll(canary.text, "\n", " ") + "\nport: 9\nmtu: " + string(quoted) + "\nunknown:\n  below: " + string(quoted) + "\n"
		if err := os.WriteFile(config, []byte(yaml), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, anonymise := range []bool{false, true} {
			r := New()
			r.AddText("log.txt", "before\nerr="+canary.text+"\nafter\n", nil)
			r.AddJSON("status.json", map[string]string{"cause": "x " + canary.text}, nil)
			r.AddText("other.txt", "", errors.New(canary.text))
			r.AddPolicy("deny from any to any # "+canary.secret+"\n", nil)
			if anonymise { // the patterns must do without the values of the configuration
				r.AddConfig(config)
			}
			files := unpacked(t, r, anonymise)
			for file, text := range files {
				if strings.Contains(text, canary.secret) {
					t.Errorf("%s is in %s: %s", name, file, text)
				}
			}
			if !strings.HasSuffix(files["log.txt"], "\nafter\n") || anonymise && !strings.HasPrefix(files["meshd.yaml"], "port: 9\n") {
				t.Errorf("%s took more with it: %q", name, files)
			}
		}
	}
}

func TestRefusedValueIsRedactedInTheErrorsThatQuoteIt(t *testing.T) {
	for _, text := range []string{"port: hunter2x\n", "port: [hunter2x\n", "login: {user: anna, word: hunter2x}\n"} {
		config := filepath.Join(t.TempDir(), "meshd.yaml")
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := conf.Load(config)
		r := New()
		r.AddJSON("doctor.json", err.Error(), nil)
		r.AddConfig(config)
		for file, got := range unpacked(t, r, false) {
			if strings.Contains(got, "hunter2x") {
				t.Errorf("%q: %s has %s", text, file, got)
			}
		}
	}
}

func TestPseudonymsAreTheSameInAllFiles(t *testing.T) {
	const id = "a6108ce51c0123456789abcdef012345"
	r := New()
	r.AddJSON("status.json", core.Status{
		Mesh: core.MeshStatus{Name: "acme"}, Self: core.SelfStatus{Gateway: "gw-zurich", Site: "zurich", ID: id, Organisation: "ethz", Port: 10},
		Peers:    []core.PeerStatus{{Gateway: "edge.kyoto", Site: "10", Path: netip.MustParseAddrPort("[2001:db8::7]:17946")}},
		Routes:   []core.RouteStatus{{Prefix: netip.MustParsePrefix("192.168.10.0/24"), Standby: []string{"edge.kyoto"}}},
		Warnings: []string{"gateway edge.kyoto of site 10 is at 2001:db8::7: no answer from vpn.acme-corp.com:17946."},
	}, nil)
	r.AddText("log.txt", "2026-12-10T10:20:30Z peer=a6108ce51c site=10 gateway=gw-zurich 192.168.10.9 192.168.10.0/24 2001:db8::7 127.0.0.1 meshd.yaml", nil)
	r.AddText("nftables.txt", "chain from-Zurich { 52:54:00:12:34:56 fe80::5054:ff:fe12:3456/64 org:ethz /home/anna/x wireguard-peer-bob.key }", nil)
	files := unpacked(t, r, true)
	for name, text := range files {
		for original := range strings.FieldsSeq("acme zurich kyoto ethz a6108 192.168.10. 2001:db8::7 52:54:00 fe12:3456 anna bob site=10") {
			if strings.Contains(strings.ToLower(text), original) {
				t.Errorf("%s has %s: %s", name, original, text)
			}
		}
	}
	var s core.Status
	if err := json.Unmarshal([]byte(files["status.json"]), &s); err != nil {
		t.Fatal(err)
	}
	log, peer := strings.Fields(files["log.txt"]), s.Peers[0]
	want := []string{"2026-12-10T10:20:30Z", "peer=" + s.Self.ID, "site=" + peer.Site, "gateway=" + s.Self.Gateway, log[4], s.Routes[0].Prefix.String(), peer.Path.Addr().String(), "127.0.0.1", "meshd.yaml"}
	if strings.Join(log, " ") != strings.Join(want, " ") || !s.Routes[0].Prefix.Contains(netip.MustParseAddr(log[4])) || s.Routes[0].Standby[0] != peer.Gateway || s.Self.Port != 10 {
		t.Errorf("log %q, want %q; status %+v", log, want, s)
	}
}

func TestPseudonymsOfAddressesKeepTheirCommonPrefixAndKind(t *testing.T) {
	random, a := rand.New(rand.NewPCG(1, 2)), anonymiser{key: [32]byte{7}}
	for range 300 {
		x := [4]byte{[]byte{10, 192, 172, byte(random.Uint32())}[random.IntN(4)], byte(random.Uint32()), byte(random.Uint32()), byte(random.Uint32())}
		y, bit := x, random.IntN(32)
		y[bit/8] ^= 0x80 >> (bit % 8)
		mx, my := a.address(netip.AddrFrom4(x)), a.address(netip.AddrFrom4(y))
		if !netip.PrefixFrom(mx, bit).Contains(my) || netip.PrefixFrom(mx, bit+1).Contains(my) || mx.IsPrivate() != netip.AddrFrom4(x).IsPrivate() {
			t.Errorf("%v and %v became %v and %v", x, y, mx, my)
		}
	}
}

func FuzzRewritingKeepsJSONValid(f *testing.F) {
	for _, seed := range []string{`site=a \" ::1/999 999.1.1.1`, `password="a`, "İ-K.ſ site=k", "-----BEGIN \n", `gateway=a a-.-a_ :::`} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		r := New()
		r.AddText("log.txt", text, nil)
		r.AddJSON("status.json", map[string]string{"site": text}, nil)
		unpacked(t, r, true)
	})
}
