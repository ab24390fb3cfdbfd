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

// largeAbove is the number of gateways above which a World is large. A large world saves the work that grows with the
// square of that number. Each record is verified once for all gateways, and a hash replaces X25519. Datagrams arrive at
// whole milliseconds, so that many gateways have work at the same moment.
const largeAbove = 64

// largeQueueLength replaces queueLength in a large world. It is about what the receive buffer of a real gateway holds.
const largeQueueLength = 4096

// configureIfLarge turns the savings of a large world on if the world has more than largeAbove gateways.
func (w *World) configureIfLarge() {
	if w.options.Gateways > largeAbove {
		w.memo = new(record.Memo)
		w.network.large = true
	}
}

// addLargeHooks gives a gateway of a large world the shared cache of verified records and the cheap key agreement.
func (w *World) addLargeHooks(hooks *simhook.Hooks) {
	if w.memo != nil {
		hooks.Records = w.memo
		hooks.Agree = agreeByHash
	}
}

// agreeByHash replaces X25519 by a hash of both public keys. Both sides get the same result, but that result is not secret.
func agreeByHash(own *ecdh.PrivateKey, peer *ecdh.PublicKey) ([]byte, error) {
	keys := [][]byte{own.PublicKey().Bytes(), peer.Bytes()}
	slices.SortFunc(keys, bytes.Compare)
	sum := sha256.Sum256(slices.Concat(keys...))
	return sum[:], nil
}

// arrival returns when a datagram with the given delay arrives. A large world rounds the time up to a whole millisecond.
func (n *Network) arrival(now time.Time, delay time.Duration) time.Time {
	if n.large {
		return now.Add(delay + time.Millisecond - 1).Truncate(time.Millisecond)
	}
	return now.Add(delay)
}

// Reaching counts the running gateways that have a route to the site of g, and to whose site g has a route. Another
// gateway of the same site always counts. g must be running.
func (w *World) Reaching(g *Gateway) (n int) {
	comparePrefix := func(r engine.Route, p netip.Prefix) int { return r.Prefix.Compare(p) }
	hasRoute := func(from, to *Gateway) bool {
		_, found := slices.BinarySearchFunc(from.inside.Desired().Routes, to.Prefixes[0], comparePrefix)
		return found || from.Site == to.Site
	}
	for _, other := range w.Running() {
		if other != g && hasRoute(g, other) && hasRoute(other, g) {
			n++
		}
	}
	return n
}
