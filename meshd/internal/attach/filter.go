package attach

import (
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// filter wraps the interface of a router. It passes only the router's packets that have an allowed source, and counts
// the other packets. It allocates nothing while all packets pass.
type filter struct {
	openvpn.Batcher
	name    string // the name of the attachment
	log     *slog.Logger
	allowed []netip.Prefix // the router's prefixes and tunnel addresses

	refused, linkLocal atomic.Uint64 // the counters for DropSource and DropLinkLocal
	warned             atomic.Int64  // when the last warning was logged, in Unix nanoseconds
}

// warnInterval is the minimum time between two warnings about forbidden sources.
const warnInterval = time.Minute

func newFilter(d openvpn.Batcher, o *conf.OpenVPN, log *slog.Logger) *filter {
	f := &filter{Batcher: d, name: o.Name, log: log}
	f.allowed = append(f.allowed, o.Prefixes...)
	for _, peer := range o.Tunnel.PeerAddrs() {
		f.allowed = append(f.allowed, netip.PrefixFrom(peer, peer.BitLen()))
	}
	return f
}

// WritePackets writes the packets with an allowed source to the interface.
func (f *filter) WritePackets(packets [][]byte) error {
	for i, p := range packets {
		if f.allows(p) {
			continue
		}
		// This is the first dropped packet. The others are filtered into a copy, because the caller's slice must not change.
		rest := make([][]byte, i, len(packets))
		copy(rest, packets[:i])
		for _, p := range packets[i+1:] {
			if f.allows(p) {
				rest = append(rest, p)
			}
		}
		if len(rest) == 0 {
			return nil
		}
		return f.Batcher.WritePackets(rest)
	}
	return f.Batcher.WritePackets(packets)
}

// allows reports whether the source of a packet is allowed, and counts the packet if it is not. The source is in bytes
// 12 to 16 of the IPv4 header (RFC 791), or in bytes 8 to 24 of the IPv6 header (RFC 8200).
func (f *filter) allows(p []byte) bool {
	var source netip.Addr
	switch {
	case len(p) >= 20 && p[0]>>4 == 4:
		source = netip.AddrFrom4([4]byte(p[12:16]))
	case len(p) >= 40 && p[0]>>4 == 6:
		source = netip.AddrFrom16([16]byte(p[8:24]))
	}
	for _, a := range f.allowed {
		if a.Contains(source) {
			return true
		}
	}
	// Hosts solicit neighbours and routers on every interface; do not log that.
	if source.Is6() && (source.IsLinkLocalUnicast() || source.IsUnspecified()) {
		f.linkLocal.Add(1)
		return false
	}
	f.refused.Add(1)
	now, last := time.Now().UnixNano(), f.warned.Load()
	if now-last >= int64(warnInterval) && f.warned.CompareAndSwap(last, now) {
		f.log.Warn("packet from a source that is not behind the router", "attachment", f.name, "source", source)
	}
	return false
}
