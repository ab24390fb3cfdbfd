package openvpn

import (
	"crypto/ecdsa"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
)

// TLSLimits restricts the handshakes of a Replacement or an InPlace. A nil list means the defaults of crypto/tls.
type TLSLimits struct {
	// Suites12 are the cipher suites of TLS 1.2 (--tls-cipher).
	Suites12 []uint16
	// Suites13 are cipher suites of TLS 1.3, of which a client must offer one (--tls-ciphersuites). crypto/tls then chooses
	// among all suites that the client offers.
	Suites13 []uint16
	// Groups are the groups of the key exchange (--tls-groups).
	Groups []tls.CurveID
}

// restrict adds the limits to the configuration of one handshake, which must have VerifyConnection.
func (l TLSLimits) restrict(config *tls.Config) {
	if l.Suites12 != nil {
		config.CipherSuites = l.Suites12
	}
	config.CurvePreferences = l.Groups
	// The ConnectionState lacks the suites that the client has offered, so this hook records them from the ClientHello.
	var offered []uint16
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		offered = hello.CipherSuites
		return config, nil
	}
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil {
			return err
		}
		return l.check(state, offered)
	}
}

// check applies the limits for which crypto/tls has no setting.
func (l TLSLimits) check(state tls.ConnectionState, offered []uint16) error {
	if state.Version == tls.VersionTLS13 {
		isOffered := func(id uint16) bool { return id == state.CipherSuite || slices.Contains(offered, id) }
		if l.Suites13 != nil && !slices.ContainsFunc(l.Suites13, isOffered) {
			return errors.New("the client offers no cipher suite of tls-ciphersuites")
		}
		return nil
	}
	// In TLS 1.2, the groups also limit the curve of a certificate (tls12_check_peer_sigalg in t1_lib.c of OpenSSL).
	if key, isECDSA := state.PeerCertificates[0].PublicKey.(*ecdsa.PublicKey); isECDSA && l.Groups != nil {
		curve := key.Params().Name
		groups := map[string]tls.CurveID{"P-256": tls.CurveP256, "P-384": tls.CurveP384, "P-521": tls.CurveP521}
		if !slices.Contains(l.Groups, groups[curve]) {
			return &certificateError{fmt.Errorf("tls-groups lacks its curve %s", curve)}
		}
	}
	return nil
}
