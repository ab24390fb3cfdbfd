package probe

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"testing"
)

func FuzzParsePacket(f *testing.F) {
	key := newPairKey([]byte("key"))
	f.Add((&packet{kind: kindEcho, from: 1, to: 2, run: 3, seq: 4}).append(nil, key))
	f.Add((&packet{kind: kindSizeAck, ttl: 60, from: 1, to: 2, size: 1500, run: 3, seq: 4, count: 9, sent: -1, arrived: 1 << 62, answered: 5,
		seen: netip.MustParseAddr("192.0.2.1")}).append(nil, key))
	f.Add((&packet{kind: kindSize, from: 1, to: 2, padding: 50}).append(nil, key))
	f.Add([]byte("kip1"))
	f.Fuzz(func(t *testing.T, b []byte) {
		// Sign what is there, so that more than the first check is tried.
		if len(b) >= packetLen {
			b = bytes.Clone(b)
			binary.BigEndian.PutUint16(b[8:], 2)
			tag := key.tag(b[:macOffset], b[packetLen:])
			copy(b[macOffset:], tag[:])
		}
		p, err := parsePacket(b, 2, func(uint16) *pairKey { return key })
		if err != nil {
			return
		}
		again, err := parsePacket(p.append(nil, key), 2, func(uint16) *pairKey { return key })
		if err != nil || again != p {
			t.Errorf("%+v becomes %+v, %v", p, again, err)
		}
	})
}

func FuzzParseReply(f *testing.F) {
	f.Add([]byte(`{"v":1,"id":1,"ready":{"probePort":7443,"listening":[6443]}}`))
	f.Add([]byte(`{"v":1,"id":2,"echo":{"sent":200,"answered":200,"rtt":{"min":1,"p50":2,"p90":3,"p99":4,"max":5},"seenAs":"192.0.2.1"}}`))
	f.Add([]byte(`{"v":1,"id":3,"size":{"mtu":1420,"assumed":1420,"link":1500},"count":{"received":9},"ports":[{"port":1,"state":"open"}]}`))
	f.Add([]byte(`{"v":1,"id":4,"error":"x"}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := parseReply(b)
		if err != nil {
			return
		}
		if r.Echo != nil && r.Echo.Validate(200) == nil && (r.Echo.Answered > 200 || r.Echo.RTTs.P50 > r.Echo.RTTs.Max) {
			t.Errorf("accepted %+v", r.Echo)
		}
		if r.Count != nil && r.Count.Validate(200) == nil && r.Count.Received > 200 {
			t.Errorf("accepted %+v", r.Count)
		}
		if r.Size != nil && r.Size.Validate() == nil && r.Size.MTU > 1<<17 {
			t.Errorf("accepted %+v", r.Size)
		}
		if r.Ready != nil && r.Ready.Validate() == nil && len(r.Ready.Listening) > maxPorts {
			t.Errorf("accepted %+v", r.Ready)
		}
	})
}

func FuzzParseRequest(f *testing.F) {
	f.Add([]byte(`{"v":1,"id":1,"setup":{"self":1,"addr":"10.0.0.1","probePort":7443,"ports":[6443]}}`))
	f.Add([]byte(`{"v":1,"id":2,"peers":{"peers":[{"index":1,"addr":"fd00::1","probePort":1,"key":"AAAA"}]}}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := parseRequest(b); err == nil && r.Version != protocolVersion {
			t.Errorf("accepted %+v", r)
		}
	})
}
