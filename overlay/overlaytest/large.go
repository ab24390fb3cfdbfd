package overlaytest

import (
	"bytes"
	"crypto/ecdh"
	"crypto/sha256"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// leanAbove is the number of gateways above which a World saves on what grows with its square:
// a record is verified once for all, a hash stands in for X25519, and datagrams arrive at whole
// milliseconds, so that many gateways have work at the same moment.
const leanAbove = 64

// leanQueue is queueLength in such a world: about what the buffer of a real gateway holds.
const leanQueue = 4096

func (w *World) slim() {
	if w.options.Gateways > leanAbove {
		w.memo, w.network.lean = new(record.Memo), true
	}
}

func (w *World) share(hooks *simhook.Hooks) {
	if w.memo != nil {
		hooks.Records, hooks.Agree = w.memo, agreeByHash
	}
}

// agreeByHash gives both sides the same, as X25519 does, and keeps nothing secret.
func agreeByHash(own *ecdh.PrivateKey, peer *ecdh.PublicKey) ([]byte, error) {
	keys := [][]byte{own.PublicKey().Bytes(), peer.Bytes()}
	slices.SortFunc(keys, bytes.Compare)
	sum := sha256.Sum256(slices.Concat(keys...))
	return sum[:], nil
}

func (n *Network) arrival(now time.Time, delay time.Duration) time.Time {
	if n.lean {
		return now.Add(delay + time.Millisecond - 1).Truncate(time.Millisecond)
	}
	return now.Add(delay)
}

// Reaching counts the gateways that have a route to the site of a running gateway, and it to theirs.
func (w *World) Reaching(g *Gateway) (n int) {
	routes := func(from, to *Gateway) bool {
		_, found := slices.BinarySearchFunc(from.inside.Desired().Routes, to.Prefixes[0], func(r engine.Route, p netip.Prefix) int { return r.Prefix.Compare(p) })
		return found || from.Site == to.Site
	}
	for _, other := range w.Running() {
		if other != g && routes(g, other) && routes(other, g) {
			n++
		}
	}
	return n
}
