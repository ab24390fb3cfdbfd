package openvpn

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"testing"
	"time"
)

func TestEndInPlaceRefusesWhatItsChecksRefuse(t *testing.T) {
	ca := mustCert(t, certSpec{name: "ca", ca: true})
	peer := mustCert(t, certSpec{name: "peer", issuer: ca})
	stranger := mustCert(t, certSpec{name: "peer"})
	revoking := &x509.RevocationList{
		RawIssuer: ca.cert.RawSubject, RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: peer.cert.SerialNumber}},
	}
	refused := errors.New("refused")
	for name, tt := range map[string]struct {
		inPlace  InPlace
		peer     *testCert
		accepted bool
	}{
		"no usage":     {InPlace{}, peer, true},
		"another CA":   {InPlace{Verify: func([]*x509.Certificate) error { return nil }}, stranger, false},
		"a check":      {InPlace{Verify: func([]*x509.Certificate) error { return refused }}, peer, false},
		"revoked":      {InPlace{CRLs: func() ([]*x509.RevocationList, error) { return []*x509.RevocationList{revoking}, nil }}, peer, false},
		"a broken CRL": {InPlace{CRLs: func() ([]*x509.RevocationList, error) { return nil, refused }}, peer, false},
	} {
		config, err := tt.inPlace.tlsConfig(&Config{TLS: &TLS{CAs: ca.pool()}, Now: time.Now})
		if err == nil {
			err = config.VerifyConnection(tls.ConnectionState{Version: tls.VersionTLS13, PeerCertificates: []*x509.Certificate{tt.peer.cert}})
		}
		if (err == nil) != tt.accepted {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
