package daemon

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// meshd generates the keys of a WireGuard peer whose entry has no publicKey, and stores them under the peer's name.
// When the entry leaves the configuration, meshd retires the key, so that a later peer of the same name gets a new key.
// A retired key gives no access, but the operator can restore it within attach.KeepRetired.

// warnRetired is how long the status warns of a retired key.
const warnRetired = 24 * time.Hour

// keyState is the result of the last syncKeys. It is immutable.
type keyState struct {
	retired []attach.Retired
	err     error
}

// syncKeys retires the generated keys of the WireGuard peers that c does not have. The caller holds the lock of g,
// or has not published g yet.
func (g *gateway) syncKeys(c *conf.Config) error {
	if c.Device != core.DeviceTUN { // such a configuration cannot name peers, so it has removed none
		return nil
	}
	now := time.Now()
	retired, err := g.peerKeys.Sync(c.WireGuard, now)
	g.keyState.Store(&keyState{retired, err})
	if err != nil {
		g.log.Error("keys of WireGuard peers are not up to date", "err", err)
	}
	for _, r := range retired {
		if r.Time.Equal(now) { // this call has retired the key
			g.log.Warn("key of a WireGuard peer was retired with its entry", "peer", r.Name)
		}
	}
	return err
}

// checkKeysRetired refuses a reload that adds a peer with a generated key while the key of a removed peer may still be
// stored. The new peer could otherwise get that old key. This can happen only if the last syncKeys has failed, so
// checkKeysRetired tries syncKeys again and returns its error.
func (g *gateway) checkKeysRetired(old, next *conf.Config) error {
	needsNewKey := func(w conf.WireGuard) bool {
		return w.PublicKey.IsZero() && !attach.HasGeneratedKey(old.WireGuard, w.Name)
	}
	if g.keyState.Load().err == nil || !slices.ContainsFunc(next.WireGuard, needsNewKey) {
		return nil
	}
	return g.syncKeys(old)
}

// PeerKeys implements ctl.PeerKeyStore.
func (g *gateway) PeerKeys() ctl.PeerKeys {
	out := ctl.PeerKeys{Version: ctl.Version, Retired: g.keyState.Load().retired}
	for _, w := range g.current.Load().conf.WireGuard {
		if w.PublicKey.IsZero() {
			out.Generated = append(out.Generated, w.Name)
		}
	}
	return out
}

// ReplacePeerKey implements ctl.PeerKeyStore. It gives a peer a new key or, with restore, its retired key.
func (g *gateway) ReplacePeerKey(ctx context.Context, name string, restore bool) error {
	unlock, err := g.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	p := g.current.Load()
	if err := g.PeerKeys().Check(name, restore); err != nil {
		return err
	}
	if err := g.peerKeys.Replace(name, restore, time.Now()); err != nil {
		return err
	}
	if revoked := g.admissions.Update(p.conf); revoked {
		defer g.mesh.Trust().AwaitPeerKeys() // so that another gateway has the revocation before the command returns
	}
	if err := g.attachments.Apply(context.WithoutCancel(ctx), p.desired()); err != nil {
		return fmt.Errorf("the key is stored, and takes effect at the next reload: %w", err)
	}
	return g.syncKeys(p.conf)
}

// followAdmissions applies the current plan again if the access of a WireGuard peer has changed. That disconnects a peer
// whose end date has passed, or whose key another gateway has revoked.
func (g *gateway) followAdmissions(ctx context.Context) {
	if !g.admissions.Stale() {
		return
	}
	unlock, err := g.lock(ctx)
	if err != nil {
		return
	}
	defer unlock()
	p := g.current.Load()
	if err := g.attachments.Apply(ctx, p.desired()); err != nil {
		g.log.Error("refused WireGuard peer is still connected", "err", err)
		return
	}
	g.admissions.Update(p.conf)
}

// warnings reports a failed syncKeys, or else that keys were retired within warnRetired.
func (k *keyState) warnings(now time.Time) []string {
	if k.err != nil {
		return []string{fmt.Sprintf("the keys of removed WireGuard peers may still be stored: %v; fix that, and reload", k.err)}
	}
	if !slices.ContainsFunc(k.retired, func(r attach.Retired) bool { return now.Sub(r.Time) < warnRetired }) {
		return nil
	}
	return []string{"keys of WireGuard peers were retired with their entries; if that was a mistake, see: meshd wireguard --retired"}
}
