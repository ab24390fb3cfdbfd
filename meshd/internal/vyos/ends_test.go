package vyos

import (
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
)

// readEnd imports a text with one tunnel, and reads the resulting file as meshd does at its start.
func readEnd(t *testing.T, text string, v Version) serverconf.Report {
	t.Helper()
	ends, messages, err := ImportEnds(text, ImportOptions{Version: v})
	if err != nil || len(ends) != 1 {
		t.Fatalf("%d ends, %v, %v", len(ends), err, messages.Warnings)
	}
	source := serverconf.Source{File: "/etc/meshd/vtun1.conf", Version: ends[0].Version, Tunnel: true}
	stored := serverconf.Parse(source, ends[0].File())
	if checked := serverconf.Interpret(source, ends[0].Options); !reflect.DeepEqual(checked.Server, stored.Server) {
		t.Fatalf("the import has checked %+v, and the file says %+v", checked.Server, stored.Server)
	}
	return stored
}

func TestEndOfARouterKeepsItsSettings(t *testing.T) {
	key := "set pki openvpn shared-secret k key " + hexDigits(testKey(t, 1))
	for want, row := range map[string]struct {
		version  Version
		settings map[string]string
	}{
		"udp 1195 198.51.100.10:1195 [10.0.0.2] 10.0.0.1 10s 1m0s SHA1": {V14, nil},
		"udp 1195 198.51.100.10:1195 [10.0.0.2] 10.0.0.1 5s 6s SHA512": {
			V14, map[string]string{"keep-alive interval": "5", "keep-alive failure-count": "6", "hash": "sha512"},
		},
		"udp 1195 198.51.100.10:1195 [10.0.0.2] 10.0.0.1 5s 30s SHA1": {
			V12, map[string]string{"keep-alive interval": "5", "keep-alive failure-count": "6"},
		},
		"tcp-listen 443 198.51.100.10:1195 [10.0.0.2] 10.0.0.1 10s 1m0s SHA1": {
			V15, map[string]string{"protocol": "tcp-passive", "local-port": "443", "ip-version": "ipv4"},
		},
		"udp 1195 198.51.100.10:1195 [10.0.0.2 fd90::2] 10.0.0.1 3s 1m0s SHA1": {
			V14, map[string]string{"local-address fd90::2": "", "remote-address fd90::1": "", "openvpn-option": "'--ping 3'"},
		},
	} {
		settings := base()
		maps.Copy(settings, row.settings)
		commands := text(settings, key)
		for _, input := range []string{commands, strings.Join(braces(nil, strings.Split(commands, "\n")), "\n")} {
			report := readEnd(t, input, row.version)
			s := report.Server
			if s == nil {
				t.Fatalf("%s: %v", want, report.Refusals)
			}
			got := fmt.Sprintln(s.Transport, s.Listen.Port(), s.Tunnel.Remote, s.Local(), s.Interface.Peer, s.Ping, s.PingRestart, s.Digest)
			if got != want+"\n" || s.Device != "vtun1" || s.Fallback != "AES-256-CBC" {
				t.Errorf("got %s on %s with %s, want %s", got, s.Device, s.Fallback, want)
			}
			if !strings.Contains(report.Keys["secret"].Inline, hexDigits(testKey(t, 1))) {
				t.Error("the file lacks the key")
			}
		}
	}
}

func tlsEnd(t *testing.T) string {
	t.Helper()
	settings := base()
	delete(settings, "shared-secret-key")
	maps.Copy(settings, map[string]string{"tls role": "passive", "tls certificate": "r", "tls ca-certificate": "root"})
	certificate := base64.StdEncoding.EncodeToString(newCertificate(t, time.Now()))
	return text(settings, "set interfaces openvpn vtun1 tls ca-certificate sub", "set pki certificate r private key AAAA",
		"set pki certificate r certificate "+certificate, "set pki ca root certificate "+certificate,
		"set pki ca sub certificate "+certificate, "set pki ca root crl AAAB", "set pki ca sub crl AAAC")
}

func TestEndOfARouterKeepsItsChecksOfThePeer(t *testing.T) {
	report := readEnd(t, tlsEnd(t), V14)
	if report.Server == nil {
		t.Fatal(report.Refusals)
	}
	cas, crls := strings.Count(report.Keys["ca"].Inline, "BEGIN"), strings.Count(report.Server.InlineCRL, "BEGIN X509 CRL")
	if cas != 2 || crls != 2 || !strings.Contains(report.Keys["key"].Inline, "AAAA") {
		t.Errorf("%d CAs, %d CRLs, and the key %q", cas, crls, report.Keys["key"].Inline)
	}
	for _, option := range []string{"tls-verify check", "plugin x.so", "up rules.sh", "dev-type tap"} {
		input := tlsEnd(t) + "set interfaces openvpn vtun1 openvpn-option '--" + option + "'\n"
		ends, _, _ := ImportEnds(input, ImportOptions{})
		refusals := serverconf.Interpret(serverconf.Source{Tunnel: true}, ends[0].Options).Refusals
		if len(refusals) != 1 || refusals[0].Line != strings.Count(input, "\n") {
			t.Errorf("%s: %v", option, refusals)
		}
	}
}

func TestEndOfARouterOffersItsCiphers(t *testing.T) {
	for setting, version := range map[string]Version{"ncp-ciphers": V14, "data-ciphers": V15} {
		set := "set interfaces openvpn vtun1 encryption " + setting
		report := readEnd(t, tlsEnd(t)+set+" aes256\n"+set+" aes128gcm\n", version)
		if report.Server == nil {
			t.Fatal(report.Refusals)
		}
		if got := fmt.Sprint(report.Server.Ciphers); got != "[AES-256-CBC AES-128-GCM]" {
			t.Errorf("%s: the end offers %s", setting, got)
		}
	}
}

func TestEndsAreRefusedRatherThanGuessed(t *testing.T) {
	const server = "set interfaces openvpn vtun0 mode server\nset interfaces openvpn vtun0 server subnet 10.8.0.0/24\n"
	for want, input := range map[string]string{
		"a copy of /run/openvpn/vtun0.conf": tlsEnd(t) + server,
		"each openvpn-option from line 3":   server + "set interfaces openvpn vtun0 openvpn-option '--tls-verify check'\n",
		"writes no OpenVPN file":            server + "set interfaces openvpn vtun0 encryption aes256\n",
		"private key is not in the file":    strings.Replace(tlsEnd(t), "key AAAA", "key xxxxxx", 1),
		"pki ca sub crl is invalid":         strings.Replace(tlsEnd(t), "AAAC", "A", 1),
		"shared-secret k key is not in":     text(base()),
		"may be about this tunnel":          tlsEnd(t) + "set interfaces openvpn vtun1 description 'oops\n",
		"has a control character":           tlsEnd(t) + "interfaces {\n openvpn vtun1 {\n local-host \"a\nup x\"\n }\n}\n",
	} {
		ends, messages, err := ImportEnds(input, ImportOptions{})
		found := slices.ContainsFunc(messages.Warnings, func(w inputerr.Error) bool { return strings.Contains(w.Problem+w.Fix, want) })
		if !errors.Is(err, ErrRefusedEnds) || ends != nil || !found {
			t.Errorf("%v, %v; want %q", err, messages.Warnings, want)
		}
	}
	if ends, _, err := ImportEnds(tlsEnd(t)+server, ImportOptions{Interface: "vtun1"}); err != nil || len(ends) != 1 {
		t.Errorf("the tunnel beside a server: %v", err)
	}
}

func TestSettingsThatTheHostMustKeepAreNamed(t *testing.T) {
	input := tlsEnd(t) + "set interfaces openvpn vtun1 firewall in name BRANCH\nset protocols ospf interface vtun1\n"
	_, messages, err := ImportEnds(input, ImportOptions{Version: V14})
	got := fmt.Sprint(messages.Warnings)
	if err != nil || !strings.Contains(got, "firewall: meshd does not apply") || !strings.Contains(got, "protocols ospf") {
		t.Errorf("%v, %s", err, got)
	}
}

func FuzzImportEnds(f *testing.F) {
	f.Add(text(base(), "set pki openvpn shared-secret k key "+hexDigits(testKey(f, 1))))
	f.Fuzz(func(t *testing.T, text string) {
		ends, _, _ := ImportEnds(text, ImportOptions{})
		for _, end := range ends {
			if !isInterface(end.Interface) {
				t.Errorf("%q would be the name of a file", end.Interface)
			}
		}
	})
}

func TestImportOfAnEndNamesTheLinesWithTheAddressesOfItsTunnel(t *testing.T) {
	key := "set pki openvpn shared-secret k key " + hexDigits(testKey(t, 1))
	settings := base()
	maps.Copy(settings, map[string]string{"local-address fd90::2": "", "remote-address fd90::1": ""})
	for line, want := range map[string]bool{
		"protocols static route 192.168.1.0/24 next-hop 10.0.0.1": true,
		"protocols static route6 fd01::/64 next-hop fd90::1":      true,
		"protocols ospf area 0 network 10.0.0.0/30":               true,
		"protocols bgp neighbor 10.0.0.1 remote-as 65001":         true,
		"protocols static route 0.0.0.0/0 next-hop 198.51.100.1":  false,
	} {
		_, messages, err := ImportEnds(text(settings, key, "set "+line), ImportOptions{Version: V14})
		if got := strings.Contains(fmt.Sprint(messages.Warnings), "names the tunnel's interface or addresses"); err != nil || got != want {
			t.Errorf("%s: got %v, %v, want a warning: %v", line, messages.Warnings, err, want)
		}
	}
}
