package core

// SetPeerKeyRevoked records that the public key of an attached peer is revoked, or is admitted again. The other gateways
// keep the last 48 such decisions, and send them back if this gateway is restored from a backup. The mesh only stores the
// decisions; the caller enforces them.
func (t *Trust) SetPeerKeyRevoked(key [32]byte, revoked bool) {
	t.m.db.PeerKeys.Merge(t.m.db.PeerKeys.List().With(key, revoked, t.m.self.Now()))
	t.m.publisher.Trigger()
}

// PeerKeyRevoked reports whether a key is revoked. After a restore, the answer may change at the first contact with a gateway.
func (t *Trust) PeerKeyRevoked(key [32]byte) bool { return t.m.db.PeerKeys.List().Revoked(key) }

// AwaitPeerKeys waits for up to two seconds until another running gateway has the decisions of SetPeerKeyRevoked. The
// decisions then survive a restore of this gateway.
func (t *Trust) AwaitPeerKeys() {
	if t.m.publisher.PublishIfChanged() == nil { // otherwise the publisher warns, and tries again
		t.m.membership.DeliverToAPeer()
	}
}
