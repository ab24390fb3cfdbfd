//go:build integration

package vyos

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// routers are what the router's end runs with, besides addresses and ports, and
// the gateway must understand. Words in angle brackets stand for keys and
// certificates that are made for the case.
var routers = []struct {
	name string
	text string
}{
	{"cbc", "<key>\ncipher AES-256-CBC\nauth SHA256"},
	{"lower-case", "<key>\ncipher aes-128-cbc\nauth sha512"},
	{"other-names", "<key>\ncipher AES256\nauth SHA2-384"},
	{"direction", "<key 1>\ncipher AES-256-CBC"},
	{"triple-des", "<key>\ncipher DES-EDE3-CBC\nproviders legacy default"},
	{"comp-lzo", "<key>\ncipher AES-256-CBC\ncomp-lzo"},
	{"comp-lzo-no", "<key>\ncipher AES-256-CBC\ncomp-lzo no"},
	{"compress", "<key>\ncipher AES-256-CBC\ncompress"},
	{"stub-v2", "<key>\ncipher AES-256-CBC\ncompress stub-v2"},
	{"lz4", "<key>\ncipher AES-256-CBC\ncompress lz4"},
	{"lz4-v2", "<key>\ncipher AES-256-CBC\ncompress lz4-v2"},
	{"migrate", "<key>\ncipher AES-256-CBC\ncompress migrate"},
	{"fragment", "<key>\ncipher AES-256-CBC\nfragment 600 mtu"},
	{"nobind", "<key>\ncipher AES-256-CBC\nnobind"},
	{"for-2.7", "<key>\ncipher AES-256-CBC\nsetenv opt allow-deprecated-insecure-static-crypto"},
	{"tcp", "<key>\ncipher AES-256-CBC\nproto tcp4-client"},
	{"tls", "<tls>\ntls-client"},
	{"tls-bare", "<tls bare>\ntls-client"},
	{"documented", "<documented>\ntls-client\nremote-cert-tls server"},
	{"tls-usage", "<tls>\ntls-client\nremote-cert-tls server"},
	{"tls-server", "<tls>\ntls-server\ndh none"},
	{"tls-cbc", "<tls>\ntls-client\ndata-ciphers AES-256-CBC:?AES-192-CBC"},
	{"tls-auth", "<tls>\ntls-client\nkey-direction 1\n<wrap tls-auth>\nauth SHA256"},
	{"tls-crypt", "<tls>\ntls-client\n<wrap tls-crypt>"},
	{"tls-1.3", "<tls>\ntls-client\ntls-version-min 1.3"},
}

const insideEnv = "VYOS_TAKEN_INSIDE"

// TestImportedTunnelsSpeakWithRealOpenVPN runs itself again in a namespace whose
// only network is loopback: openvpn on one side, what the import made on the
// other, and pings between them.
func TestImportedTunnelsSpeakWithRealOpenVPN(t *testing.T) {
	t.Parallel()
	if os.Getenv(insideEnv) == "" {
		cmd := exec.CommandContext(t.Context(), "unshare", "--net", "--", os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v", "-test.parallel=100")
		cmd.Env = append(os.Environ(), insideEnv+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	if out, err := exec.CommandContext(t.Context(), "ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for i, r := range routers {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			p := &pair{t: t, number: i + 1, dir: t.TempDir()}
			p.run(r.name, r.text)
		})
	}
}

// pair is a router's end and the gateway's.
type pair struct {
	t      *testing.T
	number int
	dir    string
}

func (p *pair) write(name, text string) string {
	p.t.Helper()
	path := filepath.Join(p.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		p.t.Fatal(err)
	}
	return path
}

func (p *pair) openssl(script string) {
	p.t.Helper()
	cmd := exec.CommandContext(p.t.Context(), "sh", "-euc", "umask 077; "+script)
	cmd.Dir = p.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		p.t.Fatalf("%v: %s", err, out)
	}
}

func (p *pair) read(name string) string {
	p.t.Helper()
	b, err := os.ReadFile(filepath.Join(p.dir, name))
	if err != nil {
		p.t.Fatal(err)
	}
	return string(b)
}

// router is the file of the router's openvpn.
func (p *pair) router(name, text string) string {
	p.t.Helper()
	key := func(tag string) string {
		return "<" + tag + ">\n" + string(openvpn.GenerateStaticKey().Encode()) + "</" + tag + ">"
	}
	text = strings.Replace(text, "<key>", key("secret"), 1)
	text = strings.Replace(text, "<key 1>", "key-direction 1\n"+key("secret"), 1)
	for _, kind := range []string{"tls-auth", "tls-crypt"} {
		text = strings.Replace(text, "<wrap "+kind+">", key(kind), 1)
	}
	if strings.Contains(text, "<tls") {
		usage, routerUsage := "serverAuth", "-addext keyUsage=digitalSignature -addext extendedKeyUsage=clientAuth"
		if strings.Contains(text, "tls-server") {
			usage, routerUsage = "clientAuth", "-addext keyUsage=digitalSignature -addext extendedKeyUsage=serverAuth"
		}
		if strings.Contains(text, "<tls bare>") {
			text, routerUsage = strings.Replace(text, "<tls bare>", "<tls>", 1), ""
		}
		p.openssl(`new="openssl req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
			$new -x509 -days 9 -subj /CN=ca -keyout ca.pem -out ca.crt
			$new -x509 -days 9 -subj /CN=router -CA ca.crt -CAkey ca.pem -addext basicConstraints=critical,CA:FALSE ` + routerUsage + ` -keyout router.pem -out router.crt
			$new -x509 -days 9 -subj /CN=gateway -CA ca.crt -CAkey ca.pem -addext basicConstraints=critical,CA:FALSE -addext keyUsage=digitalSignature -addext extendedKeyUsage=` + usage + ` -keyout ` + name + `.pem -out ` + name + `.crt`)
		text = strings.Replace(text, "<tls>", "<ca>\n"+p.read("ca.crt")+"</ca>\n<cert>\n"+p.read("router.crt")+"</cert>\n<key>\n"+p.read("router.pem")+"</key>", 1)
	}
	if strings.Contains(text, "<documented>") {
		p.openssl(strings.ReplaceAll(documentedCertificate(p.t), "/etc/meshd/gw30a", name) + `
			openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=router -keyout router.pem -out router.crt
			openssl x509 -in ` + name + `.crt -noout -fingerprint -sha256 | cut -d= -f2 >print`)
		text = strings.Replace(text, "<documented>", "<peer-fingerprint>\n"+p.read("print")+"</peer-fingerprint>\n<cert>\n"+p.read("router.crt")+"</cert>\n<key>\n"+p.read("router.pem")+"</key>", 1)
	}
	return fmt.Sprintf("dev tun%d\nremote 127.0.0.1\nrport %d\nlport %d\nifconfig 10.9.%d.2 10.9.%d.1\nping 1\nping-restart 30\npersist-tun\nverb 3\ndisable-dco\n%s\n",
		p.number, 20000+p.number, 21000+p.number, p.number, p.number, text)
}

// documentedCertificate is the command for the gateway's certificate.
func documentedCertificate(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", "openvpn.md"))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "    openssl req -x509 -newkey ec") {
			return strings.TrimSpace(line)
		}
	}
	t.Fatal("docs/openvpn.md has no command for a certificate")
	return ""
}

func (p *pair) run(name, text string) {
	t := p.t
	router := p.router(name, text)
	if strings.Contains(router, "nobind") {
		router = strings.Replace(router, fmt.Sprintf("lport %d\n", 21000+p.number), "", 1)
	}
	im, err := Import(router, ImportOptions{File: name + ".ovpn", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.30.0/24")}})
	if err != nil {
		t.Fatalf("%v\n%s", err, report(im))
	}
	for _, f := range im.Files {
		p.write(f.Name, string(f.Data))
	}
	c, err := conf.Load(p.write("meshd.yaml", string(im.Config)))
	if err != nil {
		t.Fatalf("%v\n%s", err, im.Config)
	}
	o := c.OpenVPN[0].Endpoint()
	o.Device = newEcho()
	end, err := openvpn.Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := end.Close(); err != nil {
			t.Error(err)
		}
	})
	log, err := os.Create(filepath.Join(p.dir, "openvpn.log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.CommandContext(t.Context(), "openvpn", "--cd", p.dir, "--config", p.write(name+".ovpn", router))
	cmd.Stdout = log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	ctx := testwait.Context(t)
	ping := func(size int) error {
		out, err := exec.CommandContext(ctx, "ping", "-c1", "-W1", fmt.Sprintf("-s%d", size), fmt.Sprintf("10.9.%d.1", p.number)).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	testwait.Until(t, func() error {
		if err := ping(1400); err != nil {
			return fmt.Errorf("%w\nstatus %+v\n%s\n%s", err, end.Status(), im.Config, p.read("openvpn.log"))
		}
		return nil
	})
}

// echo is a device that answers pings.
type echo struct {
	packets chan []byte
	closed  chan struct{}
	once    sync.Once
}

func newEcho() *echo { return &echo{packets: make(chan []byte, 16), closed: make(chan struct{})} }

func (e *echo) ReadPackets(bufs [][]byte, sizes []int) (int, error) {
	select {
	case p := <-e.packets:
		sizes[0] = copy(bufs[0], p)
		return 1, nil
	case <-e.closed:
		return 0, net.ErrClosed
	}
}

// WritePackets turns requests round: addresses change places, and the sum stays
// right when the type goes from 8 to 0 and the sum up by as much.
func (e *echo) WritePackets(packets [][]byte) error {
	for _, p := range packets {
		if len(p) < 28 || p[0] != 0x45 || p[9] != 1 || p[20] != 8 {
			continue
		}
		q := append([]byte(nil), p...)
		copy(q[12:16], p[16:20])
		copy(q[16:20], p[12:16])
		sum := uint32(q[22])<<8 + uint32(q[23]) + 8<<8
		sum = sum&0xffff + sum>>16
		q[20], q[22], q[23] = 0, byte(sum>>8), byte(sum)
		select {
		case e.packets <- q:
		default:
		}
	}
	return nil
}

func (e *echo) Close() error {
	e.once.Do(func() { close(e.closed) })
	return nil
}
