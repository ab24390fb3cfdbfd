package serverconf

import (
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
)

const (
	staticEnd = "dev vtun2\ndev-type tun\nifconfig 10.9.0.1 10.9.0.2\nsecret s.key\n"
	clientEnd = "dev tun\nifconfig 10.9.0.2 10.9.0.1\nclient\nremote hub\nca c\ncert c\nkey k\n"
)

func parseEnd(text string) Report {
	return Parse(Source{File: "/etc/openvpn/end.conf", Version: V26, Tunnel: true}, []byte(text))
}

func TestEndOfATunnelHasTheSocketAndTimersOfOpenVPN(t *testing.T) {
	for text, want := range map[string]string{
		staticEnd: `vtun2 udp 1194 "" 0s 0s`,
		staticEnd + "remote 192.0.2.1\nport 1200":                    `vtun2 udp 1200 "192.0.2.1:1200" 0s 0s`,
		staticEnd + "remote 2001:db8::1 1300\nlport 1200":            `vtun2 udp 1200 "[2001:db8::1]:1300" 0s 0s`,
		staticEnd + "remote hub\nrport 1300\nnobind\nkeepalive 5 30": `vtun2 udp 0 "hub:1300" 5s 30s`,
		staticEnd + "proto tcp-server":                               `vtun2 tcp-listen 1194 "" 0s 0s`,
		staticEnd + "remote hub 443 tcp-client":                      `vtun2 tcp-connect 0 "hub:443" 0s 0s`,
		clientEnd + "lport 0":                                        `tun%d udp 0 "hub:1194" 0s 2m0s`,
	} {
		report := parseEnd(text)
		s := report.Server
		if s == nil {
			t.Fatalf("%s: %v", text, report.Refusals)
		}
		if got := fmt.Sprintf("%s %v %d %q %v %v", s.Device, s.Transport, s.Listen.Port(), s.Tunnel.Remote, s.Ping, s.PingRestart); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestEndOfATunnelIsRefusedIfMeshdWouldDiffer(t *testing.T) {
	for text, want := range map[string]string{
		"dev tun\nifconfig 10.9.0.1 10.9.0.2":                 "none of server, secret",
		"dev tun\nclient\nremote hub\nca c\ncert c\nkey k":    "not the client of a server",
		staticEnd + "tls-server":                              "exclude each other",
		staticEnd + "cipher AES-256-GCM":                      "needs a CBC cipher",
		staticEnd + "cipher none":                             "does not support",
		staticEnd + "nobind":                                  "cannot reach this end",
		staticEnd + "up firewall.sh":                          "runs no scripts",
		staticEnd + "dev-type tap":                            "does not bridge",
		clientEnd + "remote other":                            "only one address",
		clientEnd + "auth-user-pass":                          "no passwords",
		clientEnd + "remote-cert-tls client":                  "does not support",
		clientEnd + "peer-fingerprint 00:11":                  "32 bytes",
		clientEnd + "<peer-fingerprint>\n</peer-fingerprint>": "a value is missing",
	} {
		if report := parseEnd(text); report.Server != nil || !strings.Contains(fmt.Sprint(report.Refusals), want) {
			t.Errorf("%s: got %v, want %q", text, report.Refusals, want)
		}
	}
}

func TestEndOfATunnelChecksTheUsageOnlyIfItsFileSaysSo(t *testing.T) {
	withoutUsage := []*x509.Certificate{{}}
	if s := parseEnd(clientEnd).Server; s.RemoteCertTLS || s.Verify(withoutUsage) != nil {
		t.Error("the usage is checked without an option")
	}
	s := parseEnd(clientEnd + "remote-cert-tls server\nremote-cert-eku 1.3.6.1.5.5.7.3.1").Server
	ofServer := []*x509.Certificate{{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}}
	if !s.RemoteCertTLS || s.Verify(withoutUsage) == nil || s.Verify(ofServer) != nil {
		t.Error("the options do not demand the usage of a server")
	}
}

func TestPulledOptionsAreAppliedOrNamed(t *testing.T) {
	s := parseEnd(clientEnd + "route-metric 7").Server
	const halves = "[{0.0.0.0/1 10.9.0.1 0} {128.0.0.0/1 10.9.0.1 0}]"
	for pushed, want := range map[string]string{
		"route 192.168.1.0 255.255.255.0,cipher AES-256-GCM": "[{192.168.1.0/24 10.9.0.1 7}] [] invalid IP [] []",
		"route 192.168.1.0 255.255.255.0,route-metric 9":     "[{192.168.1.0/24 10.9.0.1 9}] [] invalid IP [] []",
		"route,route lan.example,block-ipv6":                 "[] [] invalid IP [route lan.example block-ipv6] [route]",
		"redirect-gateway":                                   "[] " + halves + " invalid IP [] []",
		"redirect-gateway def1 block-local":                  "[] " + halves + " 10.9.0.1 [] []",
		"redirect-private":                                   "[] [] invalid IP [] []",
		"redirect-gateway def1,route-gateway 10.77.0.1":      "[] [] invalid IP [redirect-gateway def1] []",
		"redirect-gateway ipv6 !ipv4": "[] [{::/3 invalid IP 7} {2000::/4 invalid IP 7} {3000::/4 invalid IP 7} {fc00::/7 invalid IP 7}] " +
			"invalid IP [] []",
	} {
		if got := fmt.Sprint(s.Pull(strings.Split(pushed, ","))); got != "{"+want+"}" {
			t.Errorf("%s: got %s, want {%s}", pushed, got, want)
		}
	}
}

func TestEndOfATunnelRefusesNamesInPushedRoutes(t *testing.T) {
	if report := parseEnd(clientEnd + "allow-pull-fqdn"); report.Server != nil {
		t.Error("the file is accepted")
	}
}

func TestEndOfATunnelIgnoresTheLimitOfClientsAsOpenVPNDoes(t *testing.T) {
	if report := parseEnd(strings.Replace(clientEnd, "client\n", "tls-server\n", 1) + "max-clients 1"); report.Server == nil {
		t.Error(report.Refusals)
	}
}

func TestEndOfATunnelKnowsWhenOpenVPNHasItsInterface(t *testing.T) {
	type lifetime struct{ delayed, persistent bool }
	for text, want := range map[string]lifetime{
		staticEnd:                           {},
		staticEnd + "up-delay":              {delayed: true},
		staticEnd + "up-delay\npersist-tun": {delayed: true, persistent: true},
		clientEnd:                           {delayed: true},
		clientEnd + "persist-tun":           {delayed: true, persistent: true},
	} {
		end := parseEnd(text).Server.Tunnel
		if got := (lifetime{end.Delayed, end.Persistent}); got != want {
			t.Errorf("%s: got %+v, want %+v", text, got, want)
		}
	}
}
