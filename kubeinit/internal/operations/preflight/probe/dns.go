package probe

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// query is a recursive DNS query to one given server, over one given transport. The checks of the cluster's DNS Service
// use it to test UDP and TCP separately.
type query struct {
	network string // udp or tcp
	name    string
	kind    dnsmessage.Type
	tries   int
	timeout time.Duration // of each try
}

// response has the response code of a DNS message, and the addresses in its answer section.
type response struct {
	code  dnsmessage.RCode
	addrs []netip.Addr
}

var errMismatch = errors.New("the response does not match the query")

// send returns the first response other than SERVFAIL, or the error of the last try.
func (q query) send(ctx context.Context, server netip.AddrPort) (r response, err error) {
	for range q.tries {
		r, err = q.try(ctx, server)
		if err == nil && r.code == dnsmessage.RCodeServerFailure {
			err = errors.New("the server returns SERVFAIL")
		}
		if err == nil {
			break
		}
	}
	return r, err
}

// try sends the query once, on a new connection, and waits for the matching response for at most q.timeout.
func (q query) try(ctx context.Context, server netip.AddrPort) (response, error) {
	name, err := dnsmessage.NewName(q.name)
	if err != nil {
		return response{}, err
	}
	m := dnsmessage.Message{
		Header:    dnsmessage.Header{ID: uint16(rand.Uint32()), RecursionDesired: true},
		Questions: []dnsmessage.Question{{Name: name, Type: q.kind, Class: dnsmessage.ClassINET}},
	}
	b, err := m.Pack()
	if err != nil {
		return response{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, q.timeout)
	defer cancel()
	c, err := new(net.Dialer).DialContext(ctx, q.network, server.String())
	if err != nil {
		return response{}, err
	}
	defer c.Close()
	// When ctx ends, a deadline in the past interrupts a blocked read or write.
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })()
	read := readDatagram
	if q.network == "tcp" {
		// Over TCP, the length precedes each message (RFC 1035, section 4.2.2).
		b = append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)
		read = readFramed
	}
	if _, err := c.Write(b); err != nil {
		return response{}, err
	}
	for {
		if b, err = read(c); err != nil {
			return response{}, err
		}
		// Over UDP, a response to an earlier query from the same port may come first.
		if r, err := parseResponse(b, m.ID); err == nil || q.network == "tcp" {
			return r, err
		}
	}
}

func readDatagram(c net.Conn) ([]byte, error) {
	b := make([]byte, 4096)
	n, err := c.Read(b)
	return b[:n], err
}

// readFramed reads a DNS message that follows its length, as on TCP.
func readFramed(c net.Conn) ([]byte, error) {
	var length [2]byte
	if _, err := io.ReadFull(c, length[:]); err != nil {
		return nil, err
	}
	b := make([]byte, binary.BigEndian.Uint16(length[:]))
	_, err := io.ReadFull(c, b)
	return b, err
}

// parseResponse parses the response to the query with the given ID. It needs only a valid header, because a server may
// truncate the rest. The only error is errMismatch.
func parseResponse(b []byte, id uint16) (response, error) {
	var p dnsmessage.Parser
	h, err := p.Start(b)
	if err != nil || h.ID != id || !h.Response {
		return response{}, errMismatch
	}
	r := response{code: h.RCode}
	_ = p.SkipAllQuestions() // After an error here or in the next call, answers is empty.
	answers, _ := p.AllAnswers()
	for _, a := range answers {
		switch body := a.Body.(type) {
		case *dnsmessage.AResource:
			r.addrs = append(r.addrs, netip.AddrFrom4(body.A))
		case *dnsmessage.AAAAResource:
			r.addrs = append(r.addrs, netip.AddrFrom16(body.AAAA))
		}
	}
	return r, nil
}
