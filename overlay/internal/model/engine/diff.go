package engine

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Changes lead from one desired state to another, to be made in their order.
// Nil means that nothing changes.
type Changes []Change

// Change is one change of the WireGuard device. Comparable.
type Change struct {
	Op   Op
	Peer trust.GatewayID
	Key  trust.ExchangeKey // of the peer
	// Prefix is set only for AddPrefix and RemovePrefix.
	Prefix netip.Prefix
}

// Op is what a Change does.
type Op uint8

// The operations.
const (
	// AddPeer makes a peer without prefixes.
	AddPeer Op = iota + 1
	// RemovePeer takes a peer away, with the prefixes that it still has.
	RemovePeer
	// AddPrefix gives a prefix to a peer. Another peer that has it loses it
	// in the same step.
	AddPrefix
	// RemovePrefix takes a prefix from a peer.
	RemovePrefix
)

// String names the operation.
func (o Op) String() string {
	switch o {
	case AddPeer:
		return "add peer"
	case RemovePeer:
		return "remove peer"
	case AddPrefix:
		return "add prefix"
	case RemovePrefix:
		return "remove prefix"
	}
	return "unknown"
}

// Diff returns the changes that take a WireGuard device from the state before to the state after. It does not touch
// what both states have, neither the session of a peer nor a prefix.
//
// The changes come in five phases: remove the peers whose key another gateway takes over, add peers, add prefixes,
// remove prefixes, and remove the remaining old peers.
// A prefix that moves is added to its new peer before the old peer is removed, so it always has exactly one peer.
// The only exception is a WireGuard key that passes to another gateway: its old peer has to be removed first.
func Diff(before, after Desired) Changes {
	before.Peers, after.Peers = differing(before.devicePeers(), after.devicePeers())
	type peerKey struct { // includes the gateway's ID, because the gateway decides the endpoint
		id  trust.GatewayID
		key trust.ExchangeKey
	}
	hadPeer := make(map[peerKey]bool, len(before.Peers))
	wantPeer := make(map[peerKey]bool, len(after.Peers))
	wantWireGuardKey := make(map[trust.ExchangeKey]bool, len(after.Peers))
	for _, p := range before.Peers {
		hadPeer[peerKey{p.ID, p.WireGuard}] = true
	}
	for _, p := range after.Peers {
		wantPeer[peerKey{p.ID, p.WireGuard}] = true
		wantWireGuardKey[p.WireGuard] = true
	}
	// Most peers have two prefixes: an overlay address and one route.
	oldOwner := make(map[netip.Prefix]peerKey, 2*len(before.Peers)) // only for the peers that stay
	wantPrefix := make(map[netip.Prefix]bool, 2*len(after.Peers))
	var freeKeys, addPeers, addPrefixes, removePrefixes, removePeers Changes // the phases, in their order
	for _, p := range before.Peers {
		peer := peerKey{p.ID, p.WireGuard}
		remove := Change{Op: RemovePeer, Peer: p.ID, Key: p.WireGuard}
		switch {
		case wantPeer[peer]:
			for _, q := range p.Allowed {
				oldOwner[q] = peer
			}
		case wantWireGuardKey[p.WireGuard]: // the key passes to another gateway
			freeKeys = append(freeKeys, remove)
		default:
			removePeers = append(removePeers, remove)
		}
	}
	for _, p := range after.Peers {
		peer := peerKey{p.ID, p.WireGuard}
		if !hadPeer[peer] {
			addPeers = append(addPeers, Change{Op: AddPeer, Peer: p.ID, Key: p.WireGuard})
		}
		for _, q := range p.Allowed {
			wantPrefix[q] = true
			if oldOwner[q] != peer {
				addPrefixes = append(addPrefixes, Change{AddPrefix, p.ID, p.WireGuard, q})
			}
		}
	}
	// A prefix that moves needs no RemovePrefix, because AddPrefix takes it from its old peer.
	for q, peer := range oldOwner {
		if !wantPrefix[q] {
			removePrefixes = append(removePrefixes, Change{RemovePrefix, peer.id, peer.key, q})
		}
	}
	for _, phase := range []Changes{freeKeys, addPeers, addPrefixes, removePrefixes, removePeers} {
		slices.SortFunc(phase, compareChanges)
	}
	return slices.Concat(freeKeys, addPeers, addPrefixes, removePrefixes, removePeers)
}

// differing returns both lists without the peers that have the same ID, key and prefixes in both. In a large mesh,
// that removes nearly all peers. The lists must be ascending by ID.
func differing(before, after []Peer) (onlyBefore, onlyAfter []Peer) {
	for len(before) > 0 && len(after) > 0 {
		a, b := &before[0], &after[0]
		switch c := a.ID.Compare(b.ID); {
		case c == 0 && a.WireGuard == b.WireGuard && slices.Equal(a.Allowed, b.Allowed):
			before, after = before[1:], after[1:]
		case c <= 0:
			onlyBefore = append(onlyBefore, *a)
			before = before[1:]
		default:
			onlyAfter = append(onlyAfter, *b)
			after = after[1:]
		}
	}
	return append(onlyBefore, before...), append(onlyAfter, after...)
}

func compareChanges(a, b Change) int {
	return cmp.Or(
		a.Peer.Compare(b.Peer),
		slices.Compare(a.Key[:], b.Key[:]),
		a.Prefix.Compare(b.Prefix),
	)
}

// Common returns an intermediate state: before, with only the prefixes that have the same peer in after. A device in that
// state passes only the packets that both before and after allow, so the caller can change its filter rules meanwhile.
// The peers keep their sessions.
func Common(before, after Desired) Desired {
	wanted := make(map[trust.GatewayID][]netip.Prefix, len(after.Peers))
	for _, p := range after.Peers {
		wanted[p.ID] = p.Allowed
	}
	common := func(had, want []netip.Prefix) []netip.Prefix {
		if slices.Equal(had, want) {
			return had
		}
		return slices.DeleteFunc(slices.Clone(had), func(p netip.Prefix) bool { return !slices.Contains(want, p) })
	}
	before.Peers = slices.Clone(before.Peers)
	for i, p := range before.Peers {
		before.Peers[i].Allowed = common(p.Allowed, wanted[p.ID])
	}
	if before.Exit.Peer != after.Exit.Peer { // all internet prefixes change their peer
		after.Exit.Prefixes = nil
	}
	before.Exit.Prefixes = common(before.Exit.Prefixes, after.Exit.Prefixes)
	return before
}
