package portmap

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// Numbers of RFC 6887, and of RFC 6886 where NAT-PMP has the same.
const (
	serverPort   = 5351
	pcpVersion   = 2
	pcpMap       = 1
	pcpReply     = 0x80 // set in the opcode of answers
	pcpHeader    = 24   // bytes
	pcpMapLength = 36   // bytes behind the header
	protocolUDP  = 17
)

// anyExternal suggests neither an IPv4 address nor a port (RFC 6887, section 11.1).
var anyExternal = netip.AddrPortFrom(netip.IPv4Unspecified(), 0)

// pcpAnswer is the response to a MAP request.
type pcpAnswer struct {
	lifetime uint32 // seconds
	result   pcpResult
	nonce    [12]byte
	internal uint16
	external netip.AddrPort
}

// pcpRequest encodes a MAP request. A lifetime of 0 seconds deletes the mapping.
//
//	0        1        2                 4                 8
//	version  opcode   0                 lifetime          address of this host (16)
//	24                36       37       40       42       44
//	nonce (12)        protocol 0        internal external suggested address (16)
func pcpRequest(local netip.Addr, seconds uint32, nonce [12]byte, internal uint16, external netip.AddrPort) []byte {
	b := []byte{pcpVersion, pcpMap, 0, 0}
	b = binary.BigEndian.AppendUint32(b, seconds)
	client := local.As16()
	b = append(b, client[:]...)
	b = append(b, nonce[:]...)
	b = append(b, protocolUDP, 0, 0, 0)
	b = binary.BigEndian.AppendUint16(b, internal)
	b = binary.BigEndian.AppendUint16(b, external.Port())
	suggested := external.Addr().As16()
	return append(b, suggested[:]...)
}

// parsePCP decodes a response, and returns false unless b is a MAP response for UDP:
//
//	0        1        2        3        4                 8                 12
//	version  opcode   0        result   lifetime          epoch             0 (12)
//	24 as in the request, with the granted port and address; options may follow
func parsePCP(b []byte) (a pcpAnswer, ok bool) {
	if len(b) < pcpHeader+pcpMapLength || b[0] != pcpVersion || b[1] != pcpMap|pcpReply || b[pcpHeader+12] != protocolUDP {
		return a, false
	}
	a = pcpAnswer{result: pcpResult(b[3]), lifetime: binary.BigEndian.Uint32(b[4:])}
	m := b[pcpHeader:]
	a.nonce = [12]byte(m)
	a.internal = binary.BigEndian.Uint16(m[16:])
	a.external = netip.AddrPortFrom(netip.AddrFrom16([16]byte(m[20:])).Unmap(), binary.BigEndian.Uint16(m[18:]))
	return a, true
}

// pcpResult is a result code (RFC 6887, section 7.4); 0 is success.
type pcpResult byte

func (r pcpResult) Error() string {
	switch r {
	case 2:
		return "not authorised"
	case 7:
		return "it has no public address itself"
	case 8:
		return "no room for another mapping"
	case 10:
		return "this host has as many mappings as it may have"
	case 12:
		return "there is another NAT between this host and the router"
	}
	return fmt.Sprintf("result %d", byte(r))
}

// pcp speaks the Port Control Protocol.
type pcp struct {
	*udpClient
	port  uint16
	nonce [12]byte
}

func (p *pcp) method() Method { return PCP }

// exchange sends a MAP request and returns the response. A result code other than success becomes the error.
func (p *pcp) exchange(ctx context.Context, at Route, seconds uint32, external netip.AddrPort) (a pcpAnswer, err error) {
	onlyNATPMP := false
	accept := func(b []byte) (ok bool) {
		if len(b) >= 4 && b[0] == 0 { // a NAT-PMP server rejects the request with its own version, 0 (RFC 6887, section 9)
			onlyNATPMP = true
			return true
		}
		a, ok = parsePCP(b)
		return ok && a.nonce == p.nonce && a.internal == p.port
	}
	request := pcpRequest(at.Local, seconds, p.nonce, p.port, external)
	err = p.ask(ctx, at, query{port: serverPort, requests: [][]byte{request}, accept: accept})
	switch {
	case err != nil:
		return a, err
	case onlyNATPMP || a.result == 1: // UNSUPP_VERSION
		return a, errSilent
	case a.result != 0:
		return a, a.result
	}
	return a, nil
}

func (p *pcp) acquire(ctx context.Context, at Route, suggested netip.AddrPort) (lease, error) {
	a, err := p.exchange(ctx, at, uint32(lifetime/time.Second), suggested)
	switch {
	case err != nil:
		return lease{}, err
	case a.lifetime == 0 || a.external.Port() == 0 || !a.external.Addr().Is4():
		return lease{}, errors.New("an answer without a mapping")
	}
	return lease{a.external, time.Duration(a.lifetime) * time.Second}, nil
}

// release requests the mapping with the lifetime 0, which deletes it.
func (p *pcp) release(ctx context.Context, at Route) error {
	_, err := p.exchange(ctx, at, 0, anyExternal)
	return err
}
