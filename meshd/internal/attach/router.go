package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// router is the link to one OpenVPN router. Its goroutine watches the endpoint, and wakes the Set, which then updates the
// announced routes.
//
//	openRouter ──▶ connecting ──▶ up ◀──▶ down
//	                  ▲                    ▲
//	                  └── the endpoint ends by itself (its interface was deleted):
//	                      down, and a new one after a pause
type router struct {
	set  *Set
	conf conf.OpenVPN
	stop context.CancelFunc
	done chan struct{} // closed when run has ended

	mu              sync.Mutex        // guards all below
	endpoint        *openvpn.Endpoint // nil while no endpoint can be opened
	filter          *filter           // the source filter of endpoint; a tunnel in place does not use it
	device          string            // the name of the interface
	shaped          *shapedDevice     // the interface of endpoint
	pulledIn        uint64            // the number of the endpoint's connection that has brought session.pulled; 0 means none
	wasUp           bool              // the router has been up at some time
	since           time.Time         // when the endpoint was lost
	lost            error             // why there is no endpoint; nil while there is an endpoint
	earlierCounters Counters          // the totals of the previous endpoints
	session
}

// session is what the connections of a tunnel in place have left on its interface. It outlasts a reload that keeps the interface.
type session struct {
	pulled serverconf.Pulled // what the peer has pushed; a refused option fails the tunnel
	remote netip.Addr        // the last known outer address of the peer
	opened bool              // OpenVPN would have opened the interface at some time
}

// openRouter starts the link to a router. ctx limits only the first attempt to open the endpoint. With retry,
// openRouter returns no error, and keeps trying in the background.
func openRouter(ctx context.Context, s *Set, o conf.OpenVPN, retry bool) (*router, error) {
	r := &router{set: s, conf: o, device: o.Device, done: make(chan struct{})}
	if h, isSuccessor := (*s.handovers.Load())[o.Name]; isSuccessor {
		r.session = h.session
		if !o.End.File.Tunnel.Pull {
			r.pulled = serverconf.Pulled{}
		}
	}
	if err := r.open(ctx); err != nil {
		if !retry {
			return nil, err
		}
		s.log.Error("attachment cannot start and is tried again", "attachment", o.Name, "err", err)
		r.markLost(err)
	}
	run, stop := context.WithCancel(context.Background())
	r.stop = stop
	go func() { // ends with close
		defer close(r.done)
		r.run(run)
	}()
	return r, nil
}

// open creates the interface and the endpoint.
func (r *router) open(ctx context.Context) error {
	if end := r.conf.End; end != nil && end.Fault != "" {
		return fmt.Errorf("%s; then run meshd reload", end.Fault)
	}
	device, err := r.set.openDevice(&r.conf)
	if err != nil {
		return err
	}
	f := newFilter(device, &r.conf, r.set.log)
	cfg := r.conf.Endpoint()
	cfg.Device = f
	if end := r.conf.End; end != nil {
		cfg.Device = device
		if end.File.Tunnel.Pull {
			cfg.InPlace.Pulled = r.takePulled
		}
	}
	cfg.Times = r.set.timeStore(r.conf.Name)
	cfg.Logger = r.set.log
	cfg.LastPeer = r.set.lastPath(device.name, r.conf.Name).Peer
	endpoint, err := openvpn.Open(ctx, cfg)
	if err != nil {
		return errors.Join(err, device.Close())
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.endpoint, r.filter, r.lost = endpoint, f, nil
	r.device, r.shaped = device.name, device
	return nil
}

func (r *router) handover() handover {
	r.mu.Lock()
	defer r.mu.Unlock()
	return handover{device: r.shaped, session: r.session}
}

// takePulled records the options that the peer has pushed. A refused option leaves the endpoint and its routes in place,
// so that no further traffic follows the default route, and the next session can bring other options.
func (r *router) takePulled(options []string) {
	pulled := r.conf.End.File.Pull(options)
	r.mu.Lock()
	r.pulled = pulled
	r.opened = true
	r.pulledIn = 1 // the options can arrive before open has stored the endpoint
	if r.endpoint != nil {
		r.pulledIn = connectionOf(r.endpoint.Status())
	}
	r.mu.Unlock()
	r.set.wake()
}

// connectionOf returns the number of an endpoint's current connection, counted from 1.
func connectionOf(s openvpn.Status) uint64 { return s.Restarts + 1 }

// keepsDownLocked reports whether OpenVPN would have no interface for a tunnel in place now, so that backup routes apply.
// A pushed redirection or a refused option counts as persist-tun, so that no traffic falls back to the uplink.
func (r *router) keepsDownLocked() bool {
	t := r.conf.End.File.Tunnel
	redirects := len(r.pulled.Defaults) > 0 || r.pulled.BlockLocal.IsValid()
	mustNotFallBack := redirects || len(r.pulled.Refused) > 0
	staysOpen := t.Persistent && r.opened || mustNotFallBack
	if !t.Delayed || staysOpen {
		return false
	}
	s := r.endpoint.Status()
	awaitsOptions := t.Pull && r.pulledIn != connectionOf(s)
	return s.State != openvpn.StateUp || awaitsOptions
}

// run follows the endpoint, and opens a new endpoint whenever there is none, until ctx ends.
func (r *router) run(ctx context.Context) {
	for {
		if r.endpoint != nil { // needs no lock, because only this goroutine changes the field
			r.follow(ctx)
		}
		r.set.wake() // withdraws the prefixes of the lost endpoint
		reopened := reopen(ctx, func() error { return r.open(ctx) }, func(err error) {
			r.mu.Lock()
			r.lost = err
			r.mu.Unlock()
		})
		if !reopened { // ctx has ended
			return
		}
		r.set.wake() // configures the new interface
	}
}

// follow wakes the set when the router goes up or down. It returns when the endpoint has
// ended, at the latest with ctx.
func (r *router) follow(ctx context.Context) {
	endpoint := r.endpoint
	ended := make(chan error, 1)
	go func() { ended <- endpoint.Wait() }() // ends with the endpoint
	r.handleChange(endpoint)
	for {
		select {
		case <-endpoint.Changes():
			r.handleChange(endpoint)
		case <-ctx.Done():
			if err := endpoint.Close(); err != nil {
				r.set.log.Warn("interface not closed", "attachment", r.conf.Name, "err", err)
			}
			r.markLost(<-ended)
			return
		case err := <-ended:
			r.set.log.Error("attachment ended and is restarted", "attachment", r.conf.Name, "err", err)
			r.markLost(err)
			return
		}
	}
}

// handleChange notes if the router is up, and wakes the set in any case.
func (r *router) handleChange(endpoint *openvpn.Endpoint) {
	if endpoint.Status().State == openvpn.StateUp {
		r.mu.Lock()
		r.wasUp = true
		if end := r.conf.End; end != nil && !end.File.Tunnel.Pull { // with Pull, the interface waits for takePulled
			r.opened = true
		}
		r.mu.Unlock()
	}
	r.set.wake()
}

// markLost records that the router has no endpoint, and why. It keeps the counters of the lost endpoint.
func (r *router) markLost(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.earlierCounters = r.countersLocked()
	r.endpoint, r.filter, r.shaped = nil, nil, nil
	r.pulledIn = 0
	r.opened = false
	r.lost = err
	r.since = time.Now()
}

// close ends the attachment and waits for it.
func (r *router) close() {
	r.stop()
	<-r.done
}

// up reports whether authentic packets come from the router, and it has pushed no refused option.
func (r *router) up() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.endpoint != nil && len(r.pulled.Refused) == 0 && r.endpoint.Status().State == openvpn.StateUp
}

func (r *router) spec() spec             { return spec{openVPN: &r.conf} }
func (r *router) reconfigure(spec) error { return nil } // a compatible spec of a router is identical

// attachment implements link. The routes are the router's prefixes while the router is up. It returns false while there
// is no endpoint.
func (r *router) attachment() (core.Attachment, []core.Route, bool) {
	var routes []core.Route
	if r.up() {
		for _, p := range r.conf.Prefixes {
			routes = append(routes, core.Route{Prefix: p, Priority: r.conf.Priority})
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.endpoint == nil {
		return core.Attachment{}, nil, false
	}
	if end := r.conf.End; end != nil {
		tunnel := end.File.Interface
		tunnel.Routes = slices.Concat(tunnel.Routes, r.pulled.Routes)
		tunnel.Defaults = r.pulled.Defaults
		tunnel.BlockLocal = r.pulled.BlockLocal
		r.remote = cmp.Or(r.endpoint.Status().Peer.Addr().Unmap().WithZone(""), r.remote)
		tunnel.PointToPoint = true
		tunnel.Outer = r.remote
		tunnel.Down = r.keepsDownLocked()
		if end.File.Tunnel.Pull {
			tunnel.Remote = r.remote
		}
		return core.Attachment{Interface: r.device, MTU: end.File.MTU, Local: end.File.Local(), HostTunnel: &tunnel}, routes, true
	}
	t := r.conf.Tunnel
	return core.Attachment{
		Interface: r.conf.Device,
		MTU:       t.MTU,
		ClampMTU:  clampMTU(&r.conf),
		Local:     t.LocalAddrs(),
		Peers:     t.PeerAddrs(),

		PeerSources: peerSources(t.PeerAddrs(), r.conf.Prefixes),
	}, routes, true
}
