package serverconf

import (
	"crypto/tls"
	"reflect"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

func TestTLSOptionsAreEnforcedOrRefused(t *testing.T) {
	dir := t.TempDir()
	for _, lines := range []string{
		"tls-cert-profile insecure", "tls-groups secp256k1:prime256v1", "tls-groups X448", "tls-cipher DEFAULT:@SECLEVEL=0",
		"tls-cipher HIGH:!AES128", "tls-ciphersuites TLS_AES_128_CCM_SHA256", "tls-version-max 1.2\ntls-cipher DHE-RSA-AES256-SHA",
	} {
		if parse(dir, lines).Server != nil {
			t.Errorf("%q is accepted", lines)
		}
	}
	report := parse(dir, `tls-cipher TLS-ECDHE-ECDSA-WITH-AES-128-GCM-SHA256:ECDHE-RSA-CHACHA20-POLY1305:ECDHE-RSA-AES256-SHA384
		tls-groups X25519:secp384r1
		tls-ciphersuites TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS-CHACHA20-POLY1305-SHA256`)
	want := openvpn.TLSLimits{
		Suites12: []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256},
		Suites13: all13, Groups: []tls.CurveID{tls.X25519, tls.CurveP384},
	}
	if report.Server == nil || !reflect.DeepEqual(report.Server.TLSLimits, want) || len(report.Warnings) != 1 {
		t.Errorf("got %+v, with the server %+v", report, report.Server)
	}
	if s := mustParse(t, dir, "tls-cipher TLS-DHE-RSA-WITH-AES-256-GCM-SHA384"); s.MinTLS != tls.VersionTLS13 {
		t.Error("a server with only DHE admits TLS 1.2 with ECDHE")
	}
	if len(mustParse(t, dir, "").UnstatedLimits()) != 1 || mustParse(t, dir, "tls-version-min 1.3").UnstatedLimits() != nil {
		t.Error("want a limit only for a server with the default suites of TLS 1.2")
	}
}

func TestQueueLengthIsThatOfTheFile(t *testing.T) {
	if got := mustParse(t, t.TempDir(), "txqueuelen 1000").Interface.QueueLength; got != 1000 {
		t.Errorf("got %d", got)
	}
}
