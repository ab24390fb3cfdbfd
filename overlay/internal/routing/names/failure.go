package names

import (
	"fmt"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// failure says why a query has no final answer. Gateways exchange the value as the code of an Extended DNS Error
// (RFC 8914, section 4), without a text.
type failure uint16

const (
	unspecified   = failure(dns.ExtendedErrorCodeOther)                // no reason is known
	serverRefuses = failure(dns.ExtendedErrorCodeProhibited)           // the DNS server has answered REFUSED
	notServed     = failure(dns.ExtendedErrorCodeNotAuthoritative)     // the gateway does not resolve the name for this member
	serverSilent  = failure(dns.ExtendedErrorCodeNoReachableAuthority) // the DNS server has not answered
	gatewaySilent = failure(dns.ExtendedErrorCodeNetworkError)         // the gateway is down or has not answered
	serverFails   = failure(dns.ExtendedErrorCodeInvalidData)          // the DNS server has answered with another error
)

// answer returns SERVFAIL with this failure.
func (f failure) answer() answer { return answer{rcode: dns.RcodeServerFailure, failure: f} }

// failureOf returns the failure in the reply of a gateway.
func failureOf(reply *dns.Msg) failure {
	if opt := reply.IsEdns0(); opt != nil {
		for _, option := range opt.Option {
			if extended, ok := option.(*dns.EDNS0_EDE); ok {
				return failure(extended.InfoCode)
			}
		}
	}
	return unspecified
}

// commonFailure returns SERVFAIL, with the failure of the attempts if all attempts have the same failure.
func commonFailure(attempts []attempt) answer {
	common := unspecified
	for i, a := range attempts {
		if i > 0 && a.failure != common {
			return serverFailure
		}
		common = a.failure
	}
	return common.answer()
}

// finding explains the failure of a query that was meant for the gateway g. With the kind otherZone, g was asked as an
// exit, and the fault lies with its upstream servers rather than with the DNS server of its site.
func (f failure) finding(g *record.Record, kind zoneKind) finding.Finding {
	c := g.Chain.Certificate
	gateway := fmt.Sprintf("gateway %s of site %s", c.Gateway, c.Site)
	server := "the DNS server of site " + c.Site
	key := "dns.server"
	if kind == otherZone {
		server = "the upstream DNS server of exit node " + c.Site
		key = "dns.upstream"
	}
	correct := fmt.Sprintf(", or correct %s on %s", key, c.Gateway)
	out := finding.Finding{Check: check.DNSServer, Fix: "run meshd doctor on " + c.Gateway}
	switch f {
	case serverSilent:
		out.Cause = server + " does not answer " + c.Gateway
		out.Fix = "start the server" + correct
	case serverRefuses:
		out.Cause = server + " answers REFUSED to " + c.Gateway
		out.Fix = "let the server accept the gateway's queries for the name" + correct
	case serverFails:
		out.Cause = server + " answers " + c.Gateway + " with an error"
		out.Fix = "read the log of the server" + correct
	case gatewaySilent:
		out.Check = check.DNSGateway
		out.Cause = gateway + " is down or does not answer"
		out.Fix = "run meshd doctor --to " + c.Gateway
	case notServed:
		out.Check = check.DNSGateway
		out.Cause = gateway + " is not configured to resolve the name for this member"
	default:
		out.Cause = gateway + " is up, but has no answer from " + server
	}
	return out
}

// UnavailableError is ErrUnavailable with a finding for each gateway that could have resolved the name.
type UnavailableError struct{ Findings []finding.Finding }

func (e *UnavailableError) Error() string {
	var causes []string
	for _, f := range e.Findings {
		causes = append(causes, f.Cause)
	}
	return strings.Join(causes, "; ")
}

func (*UnavailableError) Unwrap() error { return ErrUnavailable }

// unavailable returns the error of Lookup for SERVFAIL.
func (a answer) unavailable() error {
	if len(a.findings) == 0 {
		return ErrUnavailable
	}
	return &UnavailableError{a.findings}
}
