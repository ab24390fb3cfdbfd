package portmap

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// Operations of NAT-PMP (RFC 6886, section 3).
const (
	pmpAddress = 0 // ask for the gateway's external address
	pmpMap     = 1 // map a UDP port
)

// pmpAnswer is the response to either operation.
type pmpAnswer struct {
	op       byte
	result   pmpResult
	address  netip.Addr    // the external address; only for pmpAddress
	internal uint16        // the port of this host; only for pmpMap
	external uint16        // the port of the gateway; only for pmpMap
	lifetime time.Duration // only for pmpMap
}

// pmpRequest encodes a request. For pmpAddress, the request ends after op. A lifetime of 0 deletes the mapping.
//
//	0        1        2        4        6        8
//	version  op       0        internal external lifetime in seconds (4)
func pmpRequest(op byte, internal, external uint16, seconds uint32) []byte {
	b := []byte{0, op}
	if op == pmpAddress {
		return b
	}
	b = append(b, 0, 0)
	b = binary.BigEndian.AppendUint16(b, internal)
	b = binary.BigEndian.AppendUint16(b, external)
	return binary.BigEndian.AppendUint32(b, seconds)
}

// parsePMP decodes a response, and returns false if b is malformed:
//
//	0        1        2        4                 8
//	version  128+op   result   epoch             address (4); or internal, external (2 each), lifetime (4)
func parsePMP(b []byte) (a pmpAnswer, ok bool) {
	// NAT-PMP has version 0, and marks a response with the same bit of the opcode as PCP.
	if len(b) < 8 || b[0] != 0 || b[1]&pcpReply == 0 {
		return a, false
	}
	a = pmpAnswer{op: b[1] &^ pcpReply, result: pmpResult(binary.BigEndian.Uint16(b[2:]))}
	switch {
	case a.result != 0: // some routers leave out the remaining fields after an error
	case a.op == pmpAddress && len(b) >= 12:
		a.address = netip.AddrFrom4([4]byte(b[8:]))
	case a.op == pmpMap && len(b) >= 16:
		a.internal, a.external = binary.BigEndian.Uint16(b[8:]), binary.BigEndian.Uint16(b[10:])
		a.lifetime = time.Duration(binary.BigEndian.Uint32(b[12:])) * time.Second
	default:
		return a, false
	}
	return a, true
}

// pmpResult is a result code (RFC 6886, section 3.5); 0 is success.
type pmpResult uint16

func (r pmpResult) Error() string {
	switch r {
	case 2:
		return "not authorised"
	case 3:
		return "it has no public address itself"
	case 4:
		return "no room for another mapping"
	}
	return fmt.Sprintf("result %d", uint16(r))
}

// natpmp speaks the NAT Port Mapping Protocol.
type natpmp struct {
	*udpClient
	port uint16
}

func (p *natpmp) method() Method { return NATPMP }

// exchange sends a request and returns the response. A result code other than success becomes the error.
func (p *natpmp) exchange(ctx context.Context, at Route, request []byte) (a pmpAnswer, err error) {
	// A response belongs to the request if it has the same operation and, for a granted mapping, our port.
	accept := func(b []byte) (ok bool) {
		a, ok = parsePMP(b)
		if !ok || a.op != request[1] {
			return false
		}
		hasPort := a.op == pmpMap && a.result == 0
		return !hasPort || a.internal == p.port
	}
	err = p.ask(ctx, at, query{port: serverPort, requests: [][]byte{request}, accept: accept})
	switch {
	case err != nil:
		return a, err
	case a.result == 1: // unsupported version
		return a, errSilent
	case a.result != 0:
		return a, a.result
	}
	return a, nil
}

// acquire needs two requests, because the response to pmpMap has the external port, but not the external address.
func (p *natpmp) acquire(ctx context.Context, at Route, suggested netip.AddrPort) (lease, error) {
	outside, err := p.exchange(ctx, at, pmpRequest(pmpAddress, 0, 0, 0))
	if err != nil {
		return lease{}, err
	}
	a, err := p.exchange(ctx, at, pmpRequest(pmpMap, p.port, suggested.Port(), uint32(lifetime/time.Second)))
	switch {
	case err != nil:
		return lease{}, err
	case a.lifetime == 0 || a.external == 0:
		return lease{}, errors.New("an answer without a mapping")
	}
	return lease{netip.AddrPortFrom(outside.address, a.external), a.lifetime}, nil
}

// release requests the mapping with the external port 0 and the lifetime 0, which deletes it (RFC 6886, section 3.4).
func (p *natpmp) release(ctx context.Context, at Route) error {
	_, err := p.exchange(ctx, at, pmpRequest(pmpMap, p.port, 0, 0))
	return err
}
