package conf

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// completeChain builds k.chain, from the gateway's own certificate up to the root CA or to the last issuer that the files
// have. It adds missing intermediate CAs from the CA file to the certificates that TLS sends, as OpenSSL does for OpenVPN.
//
// It returns an error if package x509 refuses a signature algorithm of the chain as insecure. The same CA has signed
// the certificates of the peers, so their verification would fail too.
func (k *Keys) completeChain() error {
	k.chain = nil
	for _, der := range k.Certificate.Certificate {
		if c, err := x509.ParseCertificate(der); err == nil {
			k.chain = append(k.chain, c)
		}
	}
	if len(k.chain) == 0 {
		return nil
	}
	sent := k.chain // the content of the certificate file, with the gateway's own certificate first
	k.chain = []*x509.Certificate{sent[0]}
	for last := sent[0]; !isSelfIssued(last); {
		issuer, err := findIssuer(last, slices.Concat(sent[1:], k.authorities))
		if _, insecure := errors.AsType[x509.InsecureAlgorithmError](err); insecure {
			return fmt.Errorf("%q has a signature with %v, which meshd does not accept from peers", last.Subject, last.SignatureAlgorithm)
		}
		k.chainError = err
		if issuer == nil || slices.ContainsFunc(k.chain, issuer.Equal) {
			break // the issuer is unknown, or the CAs have signed each other
		}
		if !isSelfIssued(issuer) && !slices.ContainsFunc(sent, issuer.Equal) {
			k.Certificate.Certificate = append(k.Certificate.Certificate, issuer.Raw)
		}
		k.chain = append(k.chain, issuer)
		last = issuer
	}
	return nil
}

func isSelfIssued(c *x509.Certificate) bool { return bytes.Equal(c.RawIssuer, c.RawSubject) }

// findIssuer returns the candidate that has signed c. Of several such CAs, it returns the CA that expires last.
// If no candidate has signed c but a candidate has the issuer's name, mismatch says why that signature check failed.
func findIssuer(c *x509.Certificate, candidates []*x509.Certificate) (issuer *x509.Certificate, mismatch error) {
	for _, ca := range candidates {
		if !bytes.Equal(ca.RawSubject, c.RawIssuer) {
			continue
		}
		if err := c.CheckSignatureFrom(ca); err != nil {
			mismatch = fmt.Errorf("the CA %q has not signed %q: %w", ca.Subject, c.Subject, err)
		} else if issuer == nil || ca.NotAfter.After(issuer.NotAfter) {
			issuer = ca
		}
	}
	if issuer != nil {
		return issuer, nil
	}
	return nil, mismatch
}

// The keys of CertificateHealth.Expires. They are stable.
const (
	ExpiryCertificate = "certificate"
	ExpiryCA          = "ca"
	ExpiryCRL         = "crl"
)

// expiryWarning is the time before an expiry from which CheckCertificates warns.
const expiryWarning = 28 * 24 * time.Hour

// CertificateHealth is what a peer would find in the certificates of an entry.
type CertificateHealth struct {
	// Expires has the earliest expiry of each kind. Its keys are the Expiry constants.
	Expires map[string]time.Time
	// Fault says why no peer that verifies certificates can connect, or is empty.
	Fault string
	// Warnings are about expiries that are near, and about past expiries that lock out only some peers.
	Warnings []string
	// Note says that the chain cannot be verified here, or is empty.
	Note string
}

// CheckCertificates verifies the gateway's own certificate as a peer would, and checks the dates of the CAs and of crls.
// A problem that locks out every OpenVPN peer is the Fault. A problem that locks out only some peers is a warning.
func (o *OpenVPN) CheckCertificates(crls []*x509.RevocationList, now time.Time) CertificateHealth {
	// An entry without a certificate, as in mode static, has nothing to check.
	k := o.Keys
	if len(k.chain) == 0 {
		return CertificateHealth{}
	}
	h := CertificateHealth{Expires: make(map[string]time.Time)}
	// fail records a fault. Only the first fault is kept.
	fail := func(format string, args ...any) {
		if h.Fault == "" {
			h.Fault = fmt.Sprintf(format, args...)
		}
	}
	// check records an expiry. A past expiry is a fault if all peers depend on the item (essential), and otherwise a warning.
	check := func(kind, what string, end time.Time, essential bool) {
		if first, known := h.Expires[kind]; !known || end.Before(first) {
			h.Expires[kind] = end
		}
		switch date := end.UTC().Format(time.DateOnly); {
		case now.After(end) && essential:
			fail("%s expired on %s", what, date)
		case now.After(end):
			h.Warnings = append(h.Warnings, fmt.Sprintf("%s expired on %s", what, date))
		case end.Sub(now) < expiryWarning:
			h.Warnings = append(h.Warnings, fmt.Sprintf("%s expires on %s", what, date))
		}
	}
	leaf := k.chain[0]
	check(ExpiryCertificate, fmt.Sprintf("its certificate %q", leaf.Subject), leaf.NotAfter, true)
	for _, ca := range k.chain[1:] {
		check(ExpiryCA, fmt.Sprintf("the CA %q", ca.Subject), ca.NotAfter, true)
	}
	// The CAs outside the gateway's own chain verify only peers. All peers depend on such a CA if it is the only CA of
	// the file. A CA that the file also has in a renewed version needs no check.
	for _, ca := range k.authorities {
		isRenewal := func(c *x509.Certificate) bool {
			return bytes.Equal(c.RawSubject, ca.RawSubject) && c.NotAfter.After(ca.NotAfter)
		}
		if !slices.ContainsFunc(k.chain, ca.Equal) && !slices.ContainsFunc(k.authorities, isRenewal) {
			check(ExpiryCA, fmt.Sprintf("the CA %q", ca.Subject), ca.NotAfter, len(k.authorities) == 1)
		}
	}
	// With an expired CRL, an entry in place refuses every peer, as OpenVPN does. Other servers keep using that CRL.
	for _, list := range crls {
		if !list.NextUpdate.IsZero() {
			check(ExpiryCRL, fmt.Sprintf("the CRL of %q", list.Issuer), list.NextUpdate, o.Original() != nil)
		}
	}
	for _, c := range k.chain {
		if now.Before(c.NotBefore) {
			fail("%q is not valid before %s", c.Subject, c.NotBefore.UTC().Format(time.DateTime))
		}
	}
	usage := x509.ExtKeyUsageServerAuth
	if o.Mode == ModeTLSClient {
		usage = x509.ExtKeyUsageClientAuth
	}
	switch top := k.chain[len(k.chain)-1]; {
	case k.CAs == nil: // the ends use fingerprints, and such a peer checks neither the chain nor the key usage
	case k.chainError != nil:
		fail("%v", k.chainError)
	case len(leaf.ExtKeyUsage) > 0 && !slices.Contains(leaf.ExtKeyUsage, usage):
		fail("the extended key usage of its certificate %q is not for this role", leaf.Subject)
	case !isSelfIssued(top):
		h.Note = fmt.Sprintf("its chain ends without the CA %q, so only the peers that have that CA connect", top.Issuer)
	}
	return h
}
