package wgdev

import (
	"bytes"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// table is the configured peers and allowed IPs of a device. A device validates changes on a copy of its table before
// it touches the driver, so an invalid change leaves everything as it was. A table that the device has stored is never
// changed, only replaced, so readers need no lock.
type table struct {
	own   trust.ExchangeKey // the device's public key, which no peer may have; zero if there is none
	peers map[trust.ExchangeKey]trust.GatewayID
	owner map[netip.Prefix]trust.ExchangeKey // the peer that has each allowed IP
}

// clone returns a copy that the caller may change.
func (t *table) clone() *table {
	if t.peers == nil {
		return &table{own: t.own, peers: make(map[trust.ExchangeKey]trust.GatewayID), owner: make(map[netip.Prefix]trust.ExchangeKey)}
	}
	return &table{own: t.own, peers: maps.Clone(t.peers), owner: maps.Clone(t.owner)}
}

// with returns the table after changes, or the error of the first invalid one. The result
// may be t itself and must not be changed.
func (t *table) with(changes engine.Changes) (*table, error) {
	if len(changes) == 0 {
		return t, nil
	}
	next := t.clone()
	for _, c := range changes {
		if err := next.change(c); err != nil {
			return nil, fmt.Errorf("%v of %s: %w", c.Op, c.Peer.Short(), err)
		}
	}
	return next, nil
}

// change validates one change, and applies it to t in place. Removing a peer or a prefix that is absent is no error.
func (t *table) change(c engine.Change) error {
	id, known := t.peers[c.Key]
	switch c.Op {
	case engine.AddPeer:
		switch {
		case c.Key == trust.ExchangeKey{}:
			return fmt.Errorf("wireguard key is zero")
		case c.Key == t.own:
			return fmt.Errorf("wireguard key is our own")
		case known && id != c.Peer:
			return fmt.Errorf("wireguard key belongs to %s", id.Short())
		}
		t.peers[c.Key] = c.Peer
	case engine.RemovePeer:
		if known && id != c.Peer {
			return fmt.Errorf("wireguard key belongs to %s", id.Short())
		}
		delete(t.peers, c.Key)
		maps.DeleteFunc(t.owner, func(_ netip.Prefix, owner trust.ExchangeKey) bool { return owner == c.Key })
	case engine.AddPrefix, engine.RemovePrefix:
		switch p := c.Prefix; {
		case !p.IsValid() || p != p.Masked() || p.Addr().Is4In6():
			return fmt.Errorf("%v is not a prefix without host bits", p)
		case c.Op == engine.AddPrefix && (!known || id != c.Peer):
			return fmt.Errorf("%v: %w", p, ErrNoPeer)
		case c.Op == engine.AddPrefix:
			t.owner[p] = c.Key
		case t.owner[p] == c.Key: // RemovePrefix leaves a prefix alone that has moved to another peer.
			delete(t.owner, p)
		}
	default:
		return fmt.Errorf("operation %d is unknown", c.Op)
	}
	return nil
}

// recreation returns the changes that remove a peer and add it again with the same prefixes. The result is empty if there
// is no such peer.
func (t *table) recreation(key trust.ExchangeKey) engine.Changes {
	id, known := t.peers[key]
	if !known {
		return nil
	}
	changes := engine.Changes{
		{Op: engine.RemovePeer, Peer: id, Key: key},
		{Op: engine.AddPeer, Peer: id, Key: key},
	}
	for _, peer := range t.list() {
		if peer.Key != key {
			continue
		}
		for _, p := range peer.Allowed {
			changes = append(changes, engine.Change{Op: engine.AddPrefix, Peer: id, Key: key, Prefix: p})
		}
	}
	return changes
}

// list returns the peers, ascending by ID.
func (t *table) list() []Peer {
	allowed := make(map[trust.ExchangeKey][]netip.Prefix, len(t.peers))
	for p, key := range t.owner {
		allowed[key] = append(allowed[key], p)
	}
	return t.listWith(allowed)
}

// listWith returns the peers, ascending by ID. It takes their prefixes from allowed instead of t.owner.
func (t *table) listWith(allowed map[trust.ExchangeKey][]netip.Prefix) []Peer {
	out := make([]Peer, 0, len(t.peers))
	for key, id := range t.peers {
		slices.SortFunc(allowed[key], netip.Prefix.Compare)
		out = append(out, Peer{ID: id, Key: key, Allowed: allowed[key]})
	}
	slices.SortFunc(out, func(a, b Peer) int {
		if c := a.ID.Compare(b.ID); c != 0 {
			return c
		}
		return bytes.Compare(a.Key[:], b.Key[:])
	})
	return out
}
