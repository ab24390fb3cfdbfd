package names

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
)

// question is a question of class IN, with its name in lower case. Comparable.
type question struct {
	name  string
	qtype uint16
	// The bits DO and CD, which a validating resolver behind the gateway needs (RFC 4035, section 3.2).
	dnssecOK, checkingDisabled bool
}

// questionOf returns the question of a query. supported is true only for a single question of class IN that is no zone transfer.
func questionOf(query *dns.Msg) (_ question, supported bool) {
	if len(query.Question) != 1 {
		return question{}, false
	}
	q := query.Question[0]
	opt := query.IsEdns0()
	isTransfer := q.Qtype == dns.TypeAXFR || q.Qtype == dns.TypeIXFR
	return question{
		name:             dns.CanonicalName(q.Name),
		qtype:            q.Qtype,
		dnssecOK:         opt != nil && opt.Do(),
		checkingDisabled: query.CheckingDisabled,
	}, q.Qclass == dns.ClassINET && !isTransfer
}

// query returns a query for the question, with a random ID.
func (q question) query(recursive bool) *dns.Msg {
	m := new(dns.Msg).SetQuestion(q.name, q.qtype).SetEdns0(udpSize, q.dnssecOK)
	m.RecursionDesired, m.CheckingDisabled = recursive, q.checkingDisabled
	return m
}

// wants reports whether records of a type answer the question.
func (q question) wants(kind uint16) bool { return q.qtype == kind || q.qtype == dns.TypeANY }

// answer is the result of a question. For a mapped host it has the address that the mesh sees, and not the LAN address.
type answer struct {
	rcode     int
	records   []dns.RR
	authority []dns.RR

	// These fields explain a SERVFAIL. The findings are immutable, and are not sent to other gateways.
	failure  failure
	findings []finding.Finding
}

var (
	serverFailure = answer{rcode: dns.RcodeServerFailure}
	nameError     = answer{rcode: dns.RcodeNameError}
	refused       = answer{rcode: dns.RcodeRefused}
)

// isFinal reports whether a response code settles the question, so that no other server needs to be asked.
func isFinal(rcode int) bool { return rcode == dns.RcodeSuccess || rcode == dns.RcodeNameError }

// answerOf returns the data of a reply. It leaves out referrals, which would lead resolvers past the gateway.
func answerOf(reply *dns.Msg) answer {
	noData := func(rr dns.RR) bool {
		h := rr.Header()
		return h.Class != dns.ClassINET || h.Rrtype == dns.TypeOPT || h.Rrtype == dns.TypeTSIG
	}
	isReferral := func(rr dns.RR) bool {
		signature, isSignature := rr.(*dns.RRSIG)
		signsNS := isSignature && signature.TypeCovered == dns.TypeNS
		return rr.Header().Rrtype == dns.TypeNS || signsNS
	}
	a := answer{
		rcode:     reply.Rcode,
		records:   slices.DeleteFunc(reply.Answer, noData),
		authority: slices.DeleteFunc(reply.Ns, func(rr dns.RR) bool { return noData(rr) || isReferral(rr) }),
	}
	a.limitTTL(maxTTL)
	return a
}

func unpackAnswer(b []byte) (answer, error) {
	reply := new(dns.Msg)
	err := reply.Unpack(b)
	a := answerOf(reply)
	a.failure = failureOf(reply)
	return a, err
}

// pack encodes the answer as a reply without a question. The reply is SERVFAIL if the answer does not fit into a message.
func (a answer) pack(id uint16) []byte {
	reply := &dns.Msg{MsgHdr: dns.MsgHdr{Id: id, Response: true, Rcode: a.rcode}, Compress: true, Answer: a.records, Ns: a.authority}
	if a.failure != unspecified {
		opt := reply.SetEdns0(udpSize, false).IsEdns0()
		opt.Option = append(opt.Option, &dns.EDNS0_EDE{InfoCode: uint16(a.failure)})
	}
	b, err := reply.Pack()
	if err != nil || len(b) > dns.MaxMsgSize {
		return serverFailure.pack(id)
	}
	return b
}

func (a answer) all() []dns.RR { return slices.Concat(a.records, a.authority) }

func (a answer) hasSOA() bool {
	return slices.ContainsFunc(a.authority, func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeSOA })
}

// has reports whether the answer has a record of a name and a type.
func (a answer) has(name string, kind uint16) bool {
	return slices.ContainsFunc(a.records, func(rr dns.RR) bool { return rr.Header().Rrtype == kind && strings.EqualFold(rr.Header().Name, name) })
}

// alias returns the target of the CNAME record of a name, in lower case, or "".
func (a answer) alias(name string) string {
	for _, rr := range a.records {
		if c, ok := rr.(*dns.CNAME); ok && strings.EqualFold(c.Hdr.Name, name) {
			return dns.CanonicalName(c.Target)
		}
	}
	return ""
}

func (a answer) limitTTL(seconds uint32) {
	for _, rr := range a.all() {
		rr.Header().Ttl = min(rr.Header().Ttl, seconds)
	}
}

// limitSOA shortens the TTL of SOA records, and thereby that of negative answers. The SOA record names the server for
// dynamic updates (RFC 2136, section 4), which must follow a failover, and an update must become visible soon.
func (a answer) limitSOA() {
	for _, rr := range a.all() {
		if h := rr.Header(); h.Rrtype == dns.TypeSOA {
			h.Ttl = min(h.Ttl, negativeTTL)
		}
	}
}

// keep removes the records whose names fail a test.
func (a *answer) keep(test func(name string) bool) {
	fails := func(rr dns.RR) bool { return !test(dns.CanonicalName(rr.Header().Name)) }
	a.records = slices.DeleteFunc(a.records, fails)
	a.authority = slices.DeleteFunc(a.authority, fails)
}

// translate applies a prefix mapping to the address records. It also gives the name to to each record that has the name
// from, which it compares without regard to case.
func (a answer) translate(mapping func(netip.Addr) netip.Addr, from, to string) {
	for i, rr := range a.records {
		h := rr.Header()
		if strings.EqualFold(h.Name, from) {
			h.Name = to
		}
		if addr := addressOf(rr); addr.IsValid() {
			a.records[i] = addressRecord(h.Name, mapping(addr), h.Ttl)
		}
	}
}

func header(name string, kind uint16, seconds uint32) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: seconds}
}

// soa returns an SOA record for a zone, whose purpose is to carry the TTL of negative answers. Its names are those of a
// locally served zone (RFC 6303, section 3), and no secondary server reads its other numbers.
func soa(zone string) dns.RR {
	return &dns.SOA{
		Hdr: header(zone, dns.TypeSOA, negativeTTL), Ns: zone, Mbox: "nobody.invalid.",
		Serial: 1, Refresh: ttl, Retry: ttl, Expire: ttl, Minttl: negativeTTL,
	}
}

// apex answers a question for the apex of a zone of the mesh, which has only an SOA record and an NS record.
func apex(q question) (a answer) {
	if q.wants(dns.TypeSOA) {
		a.records = append(a.records, soa(q.name))
	}
	if q.wants(dns.TypeNS) {
		a.records = append(a.records, &dns.NS{Hdr: header(q.name, dns.TypeNS, ttl), Ns: q.name})
	}
	return a
}

func addressRecord(name string, a netip.Addr, seconds uint32) dns.RR {
	if a.Is4() {
		return &dns.A{Hdr: header(name, dns.TypeA, seconds), A: a.AsSlice()}
	}
	return &dns.AAAA{Hdr: header(name, dns.TypeAAAA, seconds), AAAA: a.AsSlice()}
}

// addressOf returns the address of an A or AAAA record. It is invalid for another type, and for a record without data.
func addressOf(rr dns.RR) (a netip.Addr) {
	switch rr := rr.(type) {
	case *dns.A:
		a, _ = netip.AddrFromSlice(rr.A.To4())
	case *dns.AAAA:
		a, _ = netip.AddrFromSlice(rr.AAAA)
	}
	return a
}
