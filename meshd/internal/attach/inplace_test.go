package attach

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// loadTunnel writes the files of a tunnel in place, and reads its entry as a running gateway does.
func loadTunnel(t *testing.T, files map[string][]byte) Desired {
	t.Helper()
	dir := t.TempDir()
	files["meshd.yaml"] = []byte("{device: tun, openvpn: [{name: vtun2, mode: tunnel, tunnel: {config: vtun2.conf}}]}")
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c, err := conf.LoadWithState(filepath.Join(dir, "meshd.yaml"), dir)
	if err != nil {
		t.Fatal(err)
	}
	return Desired{OpenVPN: c.OpenVPN}
}

func TestRefusedReloadKeepsTheInterfaceOfATunnelInPlace(t *testing.T) {
	taken, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for name, line := range map[string]string{
		"unknown option":   "bogus 1",
		"missing key":      "secret missing.key",
		"port in use":      fmt.Sprint("lport ", taken.LocalAddr().(*net.UDPAddr).Port),
		"foreign address":  "local 192.0.2.1",
		"interface in use": "dev lo",
	} {
		t.Run(name, func(t *testing.T) {
			port := freePort(t).Port()
			load := func(more string) Desired {
				const file = "dev-type tun\ndev vtun2\nlport %d\nifconfig 10.9.0.1 10.9.0.2\nsecret key\ncipher AES-256-CBC\n%s\n"
				text := fmt.Appendf(nil, file, port, more)
				if !strings.HasPrefix(more, "local") {
					text = append(text, "local 127.0.0.1\n"...)
				}
				return loadTunnel(t, map[string][]byte{"key": openvpn.GenerateStaticKey().Encode(), "vtun2.conf": text})
			}
			w := newWorld(t)
			w.mustApply(t, load(""))
			device := w.device("vtun2")
			if err := w.set.Apply(t.Context(), load(line)); err == nil || device.isClosed() {
				t.Errorf("error %v, interface closed: %v", err, device.isClosed())
			}
			w.mustApply(t, load("tun-mtu 1400")) // the port of the running tunnel is no obstacle
		})
	}
}

func TestInterfaceStaysIfTheFileNamesItInAnotherWay(t *testing.T) {
	load := func(device string) *conf.OpenVPN {
		text := fmt.Appendf(nil, "dev %s\nifconfig 10.9.0.1 10.9.0.2\nsecret key\ncipher AES-256-CBC\n", device)
		return &loadTunnel(t, map[string][]byte{"key": openvpn.GenerateStaticKey().Encode(), "vtun2.conf": text}).OpenVPN[0]
	}
	for _, tt := range []struct {
		before, running, after string
		stays                  bool
	}{
		{"tun", "tun0", "tun0", true},
		{"tun", "tun1", "tun", true},
		{"tun0", "tun0", "tun", true},
		{"tun", "tun0", "tun1", false},
		{"tunnel", "tunnel", "tun", false},
	} {
		if got := sameInterface(load(tt.before), load(tt.after), tt.running); got != tt.stays {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}
