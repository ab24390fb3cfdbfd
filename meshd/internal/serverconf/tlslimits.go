package serverconf

import (
	"crypto/tls"
	"fmt"
	"regexp"
	"strings"
)

// This file reads the options that limit the cipher suites and the key exchange groups of TLS. The lists are written for
// OpenSSL, and crypto/tls implements only some of the entries. meshd must not admit a client that OpenVPN would reject.
// So meshd enforces the entries that it has, warns of the entries that it lacks, and refuses a list that it cannot evaluate.

// suites12 has the cipher suites of TLS 1.2 by their names in OpenSSL (openssl-ciphers(1)).
var suites12 = map[string]uint16{
	"ECDHE-ECDSA-AES128-GCM-SHA256": tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
	"ECDHE-ECDSA-AES256-GCM-SHA384": tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
	"ECDHE-ECDSA-CHACHA20-POLY1305": tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	"ECDHE-ECDSA-AES128-SHA":        tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA,
	"ECDHE-ECDSA-AES256-SHA":        tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA,
	"ECDHE-ECDSA-AES128-SHA256":     tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256,
	"ECDHE-RSA-AES128-GCM-SHA256":   tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	"ECDHE-RSA-AES256-GCM-SHA384":   tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	"ECDHE-RSA-CHACHA20-POLY1305":   tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	"ECDHE-RSA-AES128-SHA":          tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA,
	"ECDHE-RSA-AES256-SHA":          tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA,
	"ECDHE-RSA-AES128-SHA256":       tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256,
}

// suite12 looks up a cipher suite of TLS 1.2 by its OpenSSL name, or by its IANA name with hyphens
// (tls_cipher_name_translation_table in ssl.c).
func suite12(name string) (uint16, bool) {
	for openSSLName, id := range suites12 {
		if name == openSSLName || name == strings.ReplaceAll(tls.CipherSuiteName(id), "_", "-") {
			return id, true
		}
	}
	return 0, false
}

// suite13 looks up a cipher suite of TLS 1.3 by its IANA name, with underscores or hyphens
// (convert_tls13_list_to_openssl in ssl_openssl.c).
func suite13(name string) (uint16, bool) {
	for _, id := range all13 {
		if strings.ReplaceAll(name, "-", "_") == tls.CipherSuiteName(id) {
			return id, true
		}
	}
	return 0, false
}

var all13 = []uint16{tls.TLS_AES_128_GCM_SHA256, tls.TLS_AES_256_GCM_SHA384, tls.TLS_CHACHA20_POLY1305_SHA256}

// group looks up a key exchange group by one of its names in SSL_CTX_set1_groups_list(3), in any case.
func group(name string) (tls.CurveID, bool) {
	id, found := map[string]tls.CurveID{
		"x25519": tls.X25519, "x25519mlkem768": tls.X25519MLKEM768,
		"prime256v1": tls.CurveP256, "secp256r1": tls.CurveP256, "p-256": tls.CurveP256,
		"secp384r1": tls.CurveP384, "p-384": tls.CurveP384, "secp521r1": tls.CurveP521, "p-521": tls.CurveP521,
	}[strings.ToLower(name)]
	return id, found
}

var (
	// oneSuite matches the name of a single suite, and no keyword or operator of OpenSSL's cipher lists.
	oneSuite = regexp.MustCompile(`^[A-Z0-9]+(-[A-Z0-9_]+)+$`)
	// exchangeOnly matches the groups that serve only for key exchange, so that no certificate's key can use them.
	exchangeOnly = regexp.MustCompile(`(?i)^(x448|ffdhe\d+|\w*mlkem\d+)$`)
)

// lookUp splits the colon-separated list of an option into the IDs that find knows, and the names that it does not know.
func lookUp[T uint16 | tls.CurveID](o Option, find func(string) (T, bool)) (found []T, lacking []string) {
	for name := range strings.SplitSeq(o.Args[0], ":") {
		if id, ok := find(name); ok {
			found = append(found, id)
		} else if name != "" {
			lacking = append(lacking, name)
		}
	}
	return found, lacking
}

func (r *reader) warnOfLacking(o Option, lacking []string) {
	if len(lacking) > 0 {
		problem := fmt.Sprintf("meshd lacks %.200s, so a client that offers nothing else cannot connect", strings.Join(lacking, ", "))
		r.warn(o, problem, "check "+o.Name+" in the files of the clients")
	}
}

// readSuites12 reads tls-cipher, which limits the cipher suites of TLS 1.2. If meshd has none of the listed suites, the
// server falls back to TLS 1.3 alone where that is possible.
func (r *reader) readSuites12() {
	s := r.server
	o := r.last("tls-cipher")
	if !o.isSet() || o.Args[0] == "DEFAULT" {
		return
	}
	suites, lacking := lookUp(o, suite12)
	for _, name := range lacking {
		if !oneSuite.MatchString(name) {
			r.refuse(o, fmt.Sprintf("meshd does not evaluate %.60q", name), "list the cipher suites by their names")
			return
		}
	}
	const addSuite = "add a suite with ECDHE and AES-GCM, also at the clients"
	switch {
	case s.MinTLS == tls.VersionTLS13: // the list does not apply to TLS 1.3
	case len(suites) > 0:
		s.TLSLimits.Suites12 = suites
		r.warnOfLacking(o, lacking)
	case s.MaxTLS == tls.VersionTLS12 || s.Version == V24: // OpenVPN 2.4 is often built with an OpenSSL without TLS 1.3
		r.refuse(o, "meshd has none of these cipher suites", addSuite)
	default:
		s.MinTLS = tls.VersionTLS13
		r.warn(o, "meshd has none of these cipher suites, so a client without TLS 1.3 cannot connect", addSuite)
	}
}

// readSuites13 reads tls-ciphersuites, which limits the cipher suites of TLS 1.3.
func (r *reader) readSuites13() {
	o := r.last("tls-ciphersuites")
	if !o.isSet() || r.server.MaxTLS == tls.VersionTLS12 {
		return
	}
	suites, lacking := lookUp(o, suite13)
	if len(suites) == 0 {
		r.refuse(o, "meshd has none of these cipher suites", "add TLS_AES_256_GCM_SHA384")
		return
	}
	r.server.TLSLimits.Suites13 = suites
	r.warnOfLacking(o, lacking)
	if len(suites) < len(all13) {
		r.warn(o, "meshd admits only the clients that offer one of these suites, but may choose another suite that a client offers",
			"to force a suite, put the same line into the files of the clients")
	}
}

// readGroups reads tls-groups. The list limits the key exchange, and also the curves of the clients' certificates.
// A lacking group that serves only for key exchange gives a warning, because a client can offer another group.
// Any other lacking group gives a refusal, because a client's certificate could use that curve.
func (r *reader) readGroups() {
	o := r.last("tls-groups")
	if !o.isSet() {
		return
	}
	groups, lacking := lookUp(o, group)
	for _, name := range lacking {
		if !exchangeOnly.MatchString(name) {
			r.refuse(o, fmt.Sprintf("meshd lacks the curve %.60q, and cannot verify a certificate with that curve", name),
				"remove the curve if no client needs it")
			return
		}
	}
	if len(groups) == 0 {
		r.refuse(o, "meshd has none of these groups", "add X25519 or prime256v1")
		return
	}
	r.server.TLSLimits.Groups = groups
	r.warnOfLacking(o, lacking)
}

// UnstatedLimits describes the kinds of clients that OpenVPN admits by default, and that meshd does not admit.
// No file of the server shows whether such a client exists.
func (s *Server) UnstatedLimits() (clients []string) {
	if s.MinTLS < tls.VersionTLS13 && s.TLSLimits.Suites12 == nil {
		clients = append(clients, "a client with TLS 1.2 whose tls-cipher has only suites with DHE, CCM, CBC-SHA256 or CBC-SHA384")
	}
	if s.Version < V26 { // these releases are usually built with OpenSSL 1.1, whose security level 1 accepts SHA-1
		clients = append(clients, "a client whose certificate is signed with SHA-1")
	}
	return clients
}
