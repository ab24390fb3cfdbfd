package attach

import (
	"context"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay"
)

// link is an interface of this host with one or more attachments behind it.
type link interface {
	// attachment returns the interface as the mesh needs it, without prefixes, and the routes of
	// the attachments that are up; false if there is no interface.
	attachment() (overlay.Attachment, []overlay.Route, bool)
	status() []Status
	// spec is the configuration that it runs with.
	spec() spec
	// adapt switches to a compatible spec without an interruption.
	adapt(w spec) error
	close()
}

// spec describes a desired link: a router or an OpenVPN server, or the peers of one port.
type spec struct {
	router *conf.OpenVPN
	peers  []conf.WireGuard
}

// specs returns the links of a configuration, in its order. keyless are the peers that d.BestEffort or Config.Refusal leaves out.
func (s *Set) specs(d Desired) (out []spec, keyless []Status, _ error) {
	for i := range d.OpenVPN {
		out = append(out, spec{router: &d.OpenVPN[i]})
	}
	ports := make(map[uint16]int)
	for _, w := range d.WireGuard {
		complete, err := withKeys(s.cfg.Store, []conf.WireGuard{w})
		if err != nil && !d.BestEffort {
			return nil, nil, err
		}
		if err == nil && s.cfg.Refusal != nil {
			err = s.cfg.Refusal(complete[0])
		}
		if err != nil {
			keyless = append(keyless, downStatus(w, time.Now(), err))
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
	return out, keyless, nil
}

// device is the name of the interface.
func (w spec) device() string {
	if w.router != nil {
		return w.router.Device
	}
	return w.peers[0].Device()
}

// compatible reports whether a link can switch from one spec to the other while it runs.
func (w spec) compatible(o spec) bool {
	switch {
	case w.router != nil && o.router != nil:
		return same(withoutAdaptable(*w.router), withoutAdaptable(*o.router))
	case w.router != nil || o.router != nil:
		return false
	}
	a, b := &w.peers[0], &o.peers[0]
	return a.Port == b.Port && a.Keys.Private == b.Keys.Private && a.Tunnel.MTU == b.Tunnel.MTU
}

// same reports whether nothing changed, the content of key files included.
func same(a, b conf.OpenVPN) bool {
	equal := a.Keys.Equal(b.Keys)
	a.Keys, b.Keys = conf.Keys{}, conf.Keys{}
	return equal && reflect.DeepEqual(a, b)
}

// compare splits the links into those to keep, to stop and to start.
func compare(have []link, want []spec) (kept, gone []link, added []spec) {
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

// adapt gives the kept links their new specs, all or none. undo rolls that back.
func adapt(kept []link, specs []spec) (undo func(), err error) {
	before := make([]spec, len(kept))
	for i, l := range kept {
		before[i] = l.spec()
	}
	undo = func() {
		for i, l := range kept {
			_ = l.adapt(before[i]) // it ran with that spec before
		}
	}
	for _, l := range kept {
		i := slices.IndexFunc(specs, l.spec().compatible)
		if err := l.adapt(specs[i]); err != nil {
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

func (s *Set) open(ctx context.Context, w spec, retry bool) (link, error) {
	if w.router != nil && w.router.Server != nil {
		l, err := openServer(ctx, s, *w.router, retry)
		if err != nil {
			return nil, &Error{"openvpn", w.router.Name, err}
		}
		return l, nil
	}
	if w.router != nil {
		r, err := openRouter(ctx, s, *w.router, retry)
		if err != nil {
			return nil, &Error{"openvpn", w.router.Name, err}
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

// reopen opens a link again that has ended by itself, until that succeeds. failed gets
// each error. It reports false if ctx ended before.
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

func inOrder(links []link, want []spec) []link {
	at := func(l link) int { return slices.IndexFunc(want, l.spec().compatible) }
	slices.SortFunc(links, func(a, b link) int { return at(a) - at(b) })
	return links
}

// attached is what every attachment has, of whatever kind.
type attached struct {
	list, name string
	prefixes   []netip.Prefix
	inPlace    bool
	routed     []netip.Prefix // conf.OpenVPN.Routed
}

func (d Desired) attached() []attached {
	var out []attached
	for _, o := range d.OpenVPN {
		out = append(out, attached{list: "openvpn", name: o.Name, prefixes: o.Prefixes, inPlace: o.InPlace(), routed: o.Routed()})
	}
	for _, w := range d.WireGuard {
		out = append(out, attached{list: "wireguard", name: w.Name, prefixes: w.Prefixes})
	}
	return out
}

// Prefixes returns those of all attachments.
func (d Desired) Prefixes() (out []netip.Prefix) {
	for _, a := range d.attached() {
		out = append(out, a.prefixes...)
	}
	return out
}

// Withheld returns the prefixes that are not announced before the first Apply: those of all attachments, and those that
// the host routes to servers in place.
func (d Desired) Withheld() (out []netip.Prefix) {
	for _, a := range d.attached() {
		out = slices.Concat(out, a.prefixes, a.routed)
	}
	return out
}

// has reports whether a part of the network g is behind the attachment. A network around a server in place is not, because
// the routes of the host divide that network.
func (a attached) has(g netip.Prefix) bool {
	if a.inPlace {
		return within(g, a.prefixes) || within(g, a.routed)
	}
	return slices.ContainsFunc(a.prefixes, func(p netip.Prefix) bool { return overlay.TakesFrom(p, g) })
}
