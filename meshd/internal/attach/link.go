package attach

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// link is an interface of this host with one or more attachments behind it.
type link interface {
	// attachment returns the interface for Mesh.SetAttachments, without its Prefixes, and the routes of the attachments
	// that are up. It returns false while the link has no interface.
	attachment() (core.Attachment, []core.Route, bool)
	// status returns the state of each attachment of the link.
	status() []Status
	// spec returns the configuration with which the link runs.
	spec() spec
	// reconfigure switches to a compatible spec without an interruption.
	reconfigure(w spec) error
	// close stops the link, and waits until it has stopped.
	close()
}

// spec describes a desired link. Exactly one of its fields is set.
//
// Set.Apply turns the configuration into specs, and compares them with the specs of the running links. A link with a
// compatible spec keeps running and is reconfigured. Every other link stops, and each remaining spec gets a new link.
type spec struct {
	openVPN *conf.OpenVPN    // a router or an OpenVPN server
	peers   []conf.WireGuard // the WireGuard peers of one port, with their keys
}

// specs returns the links of a configuration, in its order: one link for each OpenVPN entry, and one link for each port
// of the WireGuard peers.
//
// excluded has the status of each WireGuard peer that is left out. A peer is left out if Config.Refusal refuses it. With
// d.BestEffort, a peer is also left out if its generated keys cannot be read or stored.
func (s *Set) specs(d Desired) (out []spec, excluded []Status, _ error) {
	for i := range d.OpenVPN {
		out = append(out, spec{openVPN: &d.OpenVPN[i]})
	}
	ports := make(map[uint16]int) // the index in out of each port's link
	for _, w := range d.WireGuard {
		complete, err := withKeys(s.cfg.Store, []conf.WireGuard{w})
		if err != nil && !d.BestEffort {
			return nil, nil, err
		}
		if err == nil && s.cfg.Refusal != nil {
			err = s.cfg.Refusal(complete[0])
		}
		if err != nil {
			excluded = append(excluded, downStatus(w, time.Now(), err))
			continue
		}
		i, known := ports[w.Port]
		if !known {
			i = len(out)
			ports[w.Port] = i
			out = append(out, spec{})
		}
		out[i].peers = append(out[i].peers, complete...)
	}
	return out, excluded, nil
}

// device is the name of the interface.
func (w spec) device() string {
	if w.openVPN != nil {
		return w.openVPN.Device
	}
	return w.peers[0].Device()
}

// compatible reports whether a link can switch from one spec to the other while it runs. A router can change nothing, a
// server can change its reloadable settings, and a hub can change its peers.
func (w spec) compatible(o spec) bool {
	switch {
	case w.openVPN != nil && o.openVPN != nil:
		return sameEntry(withoutReloadable(*w.openVPN), withoutReloadable(*o.openVPN))
	case w.openVPN != nil || o.openVPN != nil: // one spec is OpenVPN, and the other is WireGuard
		return false
	}
	a, b := &w.peers[0], &o.peers[0] // the first peer supplies the settings of the hub
	return a.Port == b.Port && a.Keys.Private == b.Keys.Private && a.Tunnel.MTU == b.Tunnel.MTU
}

// sameEntry reports whether two OpenVPN entries are equal, including the content of their key files.
func sameEntry(a, b conf.OpenVPN) bool {
	equal := a.Keys.Equal(b.Keys)
	a.Keys, b.Keys = conf.Keys{}, conf.Keys{} // so that DeepEqual compares only the rest
	return equal && reflect.DeepEqual(a, b)
}

// diffLinks splits the running links into those to keep and those to stop, and returns the specs that need a new link.
func diffLinks(have []link, want []spec) (kept, gone []link, added []spec) {
	for _, l := range have {
		if slices.ContainsFunc(want, l.spec().compatible) {
			kept = append(kept, l)
		} else {
			gone = append(gone, l)
		}
	}
	for _, w := range want {
		if !slices.ContainsFunc(kept, func(l link) bool { return l.spec().compatible(w) }) {
			added = append(added, w)
		}
	}
	return kept, gone, added
}

// reconfigureLinks gives the kept links their new specs. After an error, all links have their previous specs. The
// function undo restores the previous specs after a success.
func reconfigureLinks(kept []link, specs []spec) (undo func(), err error) {
	before := make([]spec, len(kept))
	for i, l := range kept {
		before[i] = l.spec()
	}
	undo = func() {
		for i, l := range kept {
			_ = l.reconfigure(before[i]) // the link has accepted that spec before
		}
	}
	for _, l := range kept {
		i := slices.IndexFunc(specs, l.spec().compatible)
		if err := l.reconfigure(specs[i]); err != nil {
			undo()
			return undo, err
		}
	}
	return undo, nil
}

// start opens links, all or none. With retry, a link that cannot be opened keeps trying instead.
func (s *Set) start(ctx context.Context, list []spec, retry bool) ([]link, error) {
	var started []link
	for _, w := range list {
		l, err := s.open(ctx, w, retry)
		if err != nil {
			for _, l := range started {
				l.close()
			}
			return nil, err
		}
		started = append(started, l)
	}
	return started, nil
}

// open starts the server, the router or the hub of a spec.
func (s *Set) open(ctx context.Context, w spec, retry bool) (link, error) {
	if w.openVPN != nil && w.openVPN.Server != nil {
		l, err := openServer(ctx, s, *w.openVPN, retry)
		if err != nil {
			return nil, &Error{"openvpn", w.openVPN.Name, err}
		}
		return l, nil
	}
	if w.openVPN != nil {
		r, err := openRouter(ctx, s, *w.openVPN, retry)
		if err != nil {
			return nil, &Error{"openvpn", w.openVPN.Name, err}
		}
		return r, nil
	}
	h, err := openHub(s, w.peers, retry)
	if err != nil {
		return nil, &Error{"wireguard", w.peers[0].Name, err}
	}
	return h, nil
}

const (
	// reopenPause and maxReopenPause bound the pause before an endpoint that
	// ended by itself is opened again.
	reopenPause    = time.Second
	maxReopenPause = 30 * time.Second
)

// reopen calls open with exponential backoff until open succeeds, and passes each error to failed. The first call also
// follows a pause. reopen returns false if ctx ends first.
func reopen(ctx context.Context, open func() error, failed func(error)) bool {
	for pause := reopenPause; ; pause = min(2*pause, maxReopenPause) {
		timer := time.NewTimer(pause)
		select {
		case <-ctx.Done():
			timer.Stop()
			return false
		case <-timer.C:
		}
		err := open()
		if err == nil {
			return true
		}
		failed(err)
	}
}

// sortLikeSpecs sorts links in place into the order of their specs in want, and returns them.
func sortLikeSpecs(links []link, want []spec) []link {
	position := func(l link) int { return slices.IndexFunc(want, l.spec().compatible) }
	slices.SortFunc(links, func(a, b link) int { return position(a) - position(b) })
	return links
}
