package openvpn

import (
	"crypto/tls"
	"net"
	"testing"
	"time"
)

func TestTLSLimitsRefuseClients(t *testing.T) {
	ca := mustCert(t, certSpec{name: "ca", ca: true})
	server := newServerConfig(t, ca).TLS
	server.Role = TLSServer
	anna := mustCert(t, certSpec{name: "anna", issuer: ca, usages: usageClient}).chain()
	aes128 := []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}
	aes256 := []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384}
	const ccm = 0x1304 // TLS_AES_128_CCM_SHA256, which the client does not offer
	for name, tt := range map[string]struct {
		limits   TLSLimits
		version  uint16
		admitted bool
	}{
		"a shared suite of 1.2":  {TLSLimits{Suites12: aes128}, tls.VersionTLS12, true},
		"no shared suite of 1.2": {TLSLimits{Suites12: aes256}, tls.VersionTLS12, false},
		"a shared suite of 1.3":  {TLSLimits{Suites13: []uint16{tls.TLS_AES_256_GCM_SHA384}}, tls.VersionTLS13, true},
		"no shared suite of 1.3": {TLSLimits{Suites13: []uint16{ccm}}, tls.VersionTLS13, false},
		"a shared group":         {TLSLimits{Groups: []tls.CurveID{tls.X25519}}, tls.VersionTLS13, true},
		"no shared group":        {TLSLimits{Groups: []tls.CurveID{tls.CurveP384}}, tls.VersionTLS13, false},
		"a curve not in groups":  {TLSLimits{Groups: []tls.CurveID{tls.X25519}}, tls.VersionTLS12, false},
	} {
		config := tlsConfig(&server, time.Now)
		tt.limits.restrict(config)
		ours, theirs := net.Pipe()
		client := tls.Client(theirs, &tls.Config{
			Certificates: []tls.Certificate{anna}, InsecureSkipVerify: true, MaxVersion: tt.version,
			CipherSuites: aes128, CurvePreferences: []tls.CurveID{tls.X25519, tls.CurveP256},
		})
		go func() { _, _ = client.Read(make([]byte, 1)) }() // ends with the pipe
		_ = ours.SetDeadline(time.Now().Add(time.Minute))
		if err := tls.Server(bufferedWrites{ours}, config).Handshake(); (err == nil) != tt.admitted {
			t.Errorf("%s: %v", name, err)
		}
		_ = ours.Close()
	}
}

// bufferedWrites lets a server send an alert while the client still writes to the pipe.
type bufferedWrites struct{ net.Conn }

func (c bufferedWrites) Write(b []byte) (int, error) {
	sent := append([]byte(nil), b...)
	go func() { _, _ = c.Conn.Write(sent) }() // ends with the pipe
	return len(b), nil
}
