package vyos

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

const serverCommands = `set interfaces openvpn vtun1 mode 'server'
set interfaces openvpn vtun1 encryption data-ciphers 'aes256gcm'
set interfaces openvpn vtun1 hash 'sha512'
set interfaces openvpn vtun1 keep-alive failure-count '3'
set interfaces openvpn vtun1 openvpn-option '--client-to-client'
set interfaces openvpn vtun1 server client north ip '10.8.0.9'
set interfaces openvpn vtun1 server client north subnet '192.168.20.0/24'
set interfaces openvpn vtun1 server client old disable
set interfaces openvpn vtun1 server name-server '10.8.0.1'
set interfaces openvpn vtun1 server push-route 192.168.0.0/16 metric '5'
set interfaces openvpn vtun1 server reject-unconfigured-clients
set interfaces openvpn vtun1 server subnet '10.8.0.0/24'
set interfaces openvpn vtun1 server topology 'subnet'
set interfaces openvpn vtun1 tls auth-key 'ta'
set interfaces openvpn vtun1 tls ca-certificate 'ca'
set interfaces openvpn vtun1 tls certificate 'hub'
set pki ca ca certificate 'AAAA'
set pki ca ca crl 'AAAA'
set pki certificate hub certificate 'AAAA'
set pki certificate hub private key 'AAAA'
set pki openvpn shared-secret ta key '00ff'
set protocols ospf interface vtun1
`

func TestServersAreImportedInAnyOrderOfLines(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	lines := strings.Split(serverCommands, "\n")
	for range 10 {
		im, err := ImportServers(strings.Join(lines, "\n"), ImportOptions{})
		got := fmt.Sprint(im.Warnings)
		for _, f := range im.Files {
			got += fmt.Sprintf("\n%s:\n%s", f.Name, f.Data)
		}
		for _, want := range []string{
			"vtun1.conf:", "auth sha512", "keepalive 10 30", "route 192.168.0.0 255.255.0.0 vpn_gateway 5", "crl-verify", "protocols ospf",
			"vtun1-ccd/north:", "ifconfig-push 10.8.0.9 255.255.255.0", "iroute 192.168.20.0 255.255.255.0", "vtun1-ccd/old:\ndisable",
			"client-to-client", "ccd-exclusive", "tls-auth", "dhcp-option DNS 10.8.0.1", "AES-256-GCM", "server 10.8.0.0 255.255.255.0",
		} {
			if err != nil || !strings.Contains(got, want) {
				t.Fatalf("error %v; want %q in\n%s", err, want, got)
			}
		}
		r.Shuffle(len(lines), func(i, j int) { lines[i], lines[j] = lines[j], lines[i] })
	}
}

func TestServerImportDropsNoAuthentication(t *testing.T) {
	commands := []string{"server mfa totp digits 6", "tls peer-fingerprint AA"}
	for _, line := range []string{
		"plugin pam.so login", "setenv opt plugin x", "auth-user-pass-verify x via-env", "verify-client-cert none",
		"tls-verify x", "client-connect x", "tls-crypt-v2-verify x", "verify-x509-name CN=a", "remote-cert-eku x", "peer-fingerprint AA",
		"x509-username-field emailAddress", "verify-hash AA",
		"management-client-auth", "config more.conf", "crl-verify revoked dir", "dev-type tap", "up x",
	} {
		commands = append(commands, "openvpn-option '"+line+"'")
	}
	last := strings.Count(serverCommands, "\n") + 1
	for _, command := range commands {
		im, err := ImportServers(serverCommands+"set interfaces openvpn vtun1 "+command, ImportOptions{})
		named := slices.ContainsFunc(im.Refusals, func(w inputerr.Error) bool {
			return w.Line == last && !strings.Contains(w.Fix, "remove the line")
		})
		if !errors.Is(err, serverconf.ErrRefused) || im.Files != nil || !named {
			t.Errorf("%s: error %v, refusals %v", command, err, im.Refusals)
		}
	}
}

func FuzzImportServers(f *testing.F) {
	f.Add(serverCommands)
	f.Fuzz(func(t *testing.T, text string) {
		im, _ := ImportServers(text, ImportOptions{})
		for _, file := range im.Files {
			if slices.Contains(strings.Split(file.Name, "/"), "..") || strings.HasPrefix(file.Name, "/") {
				t.Errorf("the file %q is outside the directory", file.Name)
			}
		}
	})
}

func TestTopologyOfAServerIsNotGuessed(t *testing.T) {
	text := strings.Replace(serverCommands, "set interfaces openvpn vtun1 server topology 'subnet'\n", "", 1)
	im, err := ImportServers(text, ImportOptions{})
	if !errors.Is(err, serverconf.ErrRefused) || !strings.Contains(fmt.Sprint(im.Refusals), "names no topology") {
		t.Errorf("got %v and %v", err, im.Refusals)
	}
}
