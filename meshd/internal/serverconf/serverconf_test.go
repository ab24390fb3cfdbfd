package serverconf

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

const base = `dev tun
ca ca.crt
cert hub.crt
key hub.key
topology subnet
server 10.8.0.0 255.255.255.0
`

func write(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

func parse(dir, lines string) Report {
	return Parse(Source{File: filepath.Join(dir, "server.conf"), Version: V26}, []byte(base+lines))
}

func mustParse(t *testing.T, dir, lines string) *Server {
	t.Helper()
	report := parse(dir, lines)
	if report.Server == nil {
		t.Fatalf("%s: %v", lines, report.Refusals)
	}
	return report.Server
}

func TestEveryOptionHasOneClass(t *testing.T) {
	seen := make(map[string]bool)
	for _, r := range rules {
		for name := range strings.FieldsSeq(r.names) {
			if seen[name] {
				t.Errorf("%s has two classes", name)
			}
			seen[name] = true
		}
	}
	names, err := os.ReadFile("testdata/options.txt")
	if err != nil {
		t.Fatal(err)
	}
	options, _ := ParseText("options.txt", string(names))
	for _, o := range options {
		if !seen[o.Name] {
			t.Errorf("%s has no class", o.Name)
		}
	}
}

func TestOptionsWithoutEffectChangeNothing(t *testing.T) {
	dir := t.TempDir()
	want := mustParse(t, dir, "")
	for name := range ruleOf() {
		if hasNoEffect(name) && !reflect.DeepEqual(mustParse(t, dir, name+" 1"), want) {
			t.Errorf("%s has an effect", name)
		}
	}
}

func TestNoAuthenticationIsDropped(t *testing.T) {
	for _, line := range []string{
		"plugin pam.so login", "setenv opt plugin x", "auth-user-pass-verify x via-env", "verify-client-cert none",
		"tls-verify x", "client-connect x", "tls-crypt-v2-verify x", "verify-x509-name CN=a", "remote-cert-eku x", "peer-fingerprint AA",
		"x509-username-field emailAddress", "verify-hash AA",
		"management-client-auth", "dev tap0", "up x", "ignore-unknown-option plugin\nplugin x",
	} {
		report := parse(t.TempDir(), line)
		last := strings.Count(base+line, "\n") + 1
		named := slices.ContainsFunc(report.Refusals, func(e inputerr.Error) bool {
			return e.Line == last && strings.Contains(e.Fix, RunBeside)
		})
		if report.Server != nil || !named {
			t.Errorf("%s: refusals %v", line, report.Refusals)
		}
	}
}

func TestFaultsHaveTheirPlace(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, map[string]string{"pam.conf": "\nplugin x", "loop.conf": "config loop.conf"})
	for line, want := range map[string]string{
		"config pam.conf":          "pam.conf:2",
		"config loop.conf":         "includes itself",
		"config absent.conf":       "server.conf:7",
		"client-config-dir absent": "server.conf:7",
		"mssfix x":                 "server.conf:7",
		"unknown":                  "server.conf:7",
		`plugin "open`:             "not closed",
		"<key>\nsecret":            "no end tag",
	} {
		if report := parse(dir, line); report.Server != nil || !strings.Contains(fmt.Sprint(report.Refusals), want) {
			t.Errorf("%s: want %q in %v", line, want, report.Refusals)
		}
	}
}

func TestWordsSurviveQuoting(t *testing.T) {
	const alphabet = "ab \t\"'\\#;<>-"
	r := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		o := Option{Name: "push", Args: make([]string, r.IntN(4))}
		for i := range o.Args {
			for range r.IntN(6) {
				o.Args[i] += string(alphabet[r.IntN(len(alphabet))])
			}
		}
		if words, err := splitLine(o.String()); err != nil || !slices.Equal(words[1:], o.Args) {
			t.Fatalf("%q became %q: %v", o.Args, words, err)
		}
	}
}

// checkOptions reads a text as the options of a server and of a client. It opens no file.
func checkOptions(t *testing.T, text string) {
	t.Helper()
	options, _ := ParseText("server.conf", text)
	options = slices.DeleteFunc(options, func(o Option) bool { return o.Name == "config" || slices.Contains(o.Args, "config") })
	for version := V24; version <= V27; version++ {
		report := Interpret(Source{Version: version}, options)
		if (report.Server == nil) != (len(report.Refusals) > 0) {
			t.Fatalf("the server is %v, and the refusals are %v, for\n%s", report.Server, report.Refusals, text)
		}
		if report.Server != nil {
			client := report.Server.newClientReader()
			for _, o := range options {
				client.add(o) // it must not panic
			}
		}
	}
}

func TestRandomOptionsAreTakenOrRefused(t *testing.T) {
	var names []string
	for _, r := range rules {
		if r.supported {
			names = append(names, strings.Fields(r.names)...)
		}
	}
	words := strings.Fields(`0 1 -1 1500 99999999999999999999 10.8.0.1 10.8.0.0 255.255.255.0 255.255.255.255 0.0.0.0 255.0.255.0 fd08::/64
		::/0 fd08::1 nopool net30 p2p dir "" none tcp udp6 mtu vpn_gateway AES-256-GCM`)
	r := rand.New(rand.NewPCG(3, 4))
	for range 3000 {
		text := base
		for range 1 + r.IntN(3) {
			text += "\n" + names[r.IntN(len(names))]
			for range r.IntN(4) {
				text += " " + words[r.IntN(len(words))]
			}
		}
		checkOptions(t, text)
	}
}

func FuzzInterpret(f *testing.F) {
	f.Add(base + "server-ipv6 fd08::/64\nroute 10.1.0.0 255.255.0.0\npush \"route 10.2.0.0\"\n<tls-crypt>\nx\n</tls-crypt>")
	f.Fuzz(checkOptions)
}

func TestClientsAreReadAtEachConnection(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, map[string]string{"ccd/old": "disable\n", "ccd/slow": "inactive 5\n", "ccd/DEFAULT": "push-reset\n"})
	s := mustParse(t, dir, "client-config-dir ccd\nccd-exclusive")
	for _, name := range []string{"old", "north", "DEFAULT", "..", "../ccd/DEFAULT"} {
		if c, err := s.Client(name); err != nil || !c.Disabled {
			t.Errorf("%s is not disabled: %v", name, err)
		}
	}
	if _, err := s.Client("slow"); err == nil {
		t.Error("a client connects without an option of its file")
	}
	write(t, dir, map[string]string{"ccd/north": "ifconfig-push 10.8.0.9 255.255.255.0\r\niroute 192.168.20.0 255.255.255.0\r\n"})
	if c, err := s.Client("north"); err != nil || c.Disabled || fmt.Sprint(c.Address, c.Prefixes) != "10.8.0.9 [192.168.20.0/24]" {
		t.Errorf("north has %+v: %v", c, err)
	}
	s = mustParse(t, dir, "client-config-dir ccd")
	if err := os.RemoveAll(filepath.Join(dir, "ccd")); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Client("old"); err == nil {
		t.Error("a disabled client connects while the directory is missing")
	}
}

func TestVerifyAppliesEachOption(t *testing.T) {
	dir := t.TempDir()
	write(t, dir, map[string]string{"revoked/17": "", "others/18": ""})
	anna := &x509.Certificate{Subject: pkix.Name{CommonName: "anna"}, SerialNumber: big.NewInt(17), KeyUsage: x509.KeyUsageDigitalSignature}
	for line, admitted := range map[string]bool{
		"verify-x509-name anna name":        true,
		"verify-x509-name an name":          false,
		"verify-x509-name an name-prefix":   true,
		"verify-x509-name ben name-prefix":  false,
		"remote-cert-ku 80":                 true,
		"remote-cert-ku a0 88":              false,
		"remote-cert-eku 1.3.6.1.5.5.7.3.2": false,
		"crl-verify others dir":             true,
		"crl-verify revoked dir":            false,
		"crl-verify absent dir":             false,
	} {
		if err := mustParse(t, dir, line).Verify([]*x509.Certificate{anna}); (err == nil) != admitted {
			t.Errorf("%s: error %v", line, err)
		}
	}
}

func TestStatusFileHasThreeVersions(t *testing.T) {
	dir := t.TempDir()
	anna := openvpn.ClientStatus{Name: "anna", Address: netip.MustParseAddr("10.8.0.2")}
	anna.Routes = []netip.Prefix{netip.PrefixFrom(anna.Address, 32)}
	anna.Peer = netip.MustParseAddrPort("192.0.2.1:5000")
	write(t, dir, map[string]string{"status.log": strings.Repeat("an older and longer text\n", 100)})
	for version, want := range map[string]string{
		"1": "\n10.8.0.2,anna,192.0.2.1:5000,",
		"2": "\nCLIENT_LIST,anna,192.0.2.1:5000,10.8.0.2,,",
		"3": "\nCLIENT_LIST\tanna\t192.0.2.1:5000\t10.8.0.2\t\t",
	} {
		err := mustParse(t, dir, "status status.log\nstatus-version "+version).Status.Write([]openvpn.ClientStatus{anna}, time.Now())
		text, _ := os.ReadFile(filepath.Join(dir, "status.log"))
		if err != nil || !strings.Contains(string(text), want) || !strings.HasSuffix(string(text), "\nEND\n") {
			t.Errorf("version %s: error %v, text\n%s", version, err, text)
		}
	}
}

func TestFindTakesOptionsOnlyFromTheServer(t *testing.T) {
	root := t.TempDir()
	dir := t.TempDir()
	file := filepath.Join(dir, "hub.conf")
	write(t, dir, map[string]string{"hub.conf": base})
	link := func(name, target string) {
		path := filepath.Join(root, name)
		_ = os.Remove(path) // the link may be new
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.Symlink(target, path)); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want string) {
		t.Helper()
		found, err := Find(root, file)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(found[0].Origin, found[0].Source.Before, found[0].Source.After, found[0].Device)
		}
		if !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	link(dir, dir)
	link("proc/self/ns/net", "net:[1]")
	link("proc/7/ns/net", "net:[1]")
	write(t, root, map[string]string{
		"lib/systemd/system/vpn@.service": "WorkingDirectory=" + dir +
			"\nExecStart=/sbin/openvpn --verb 3 --status %t/%i --config %i.conf\n",
		"proc/7/cmdline": "openvpn\x00--config\x00" + file + "\x00--crl-verify\x00crl.pem\x00",
		"proc/7/status":  "CapEff:\t0000000000000000\n",
	})
	expect("vpn@hub.service[status /run/hub] []") // any user can start such a process
	write(t, root, map[string]string{"proc/7/fdinfo/4": "iff:\ttun3\n"})
	expect("process 7[] [crl-verify crl.pem]tun3")
	link("proc/7/ns/net", "net:[2]")
	link("proc/7/root", "/")
	expect("another network namespace")
}
