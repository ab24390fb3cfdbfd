package portmap

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"time"
)

const (
	// upnpTimeout bounds a mapping from search to grant: half a dozen requests, to slow CPUs.
	upnpTimeout = 10 * time.Second
	// upnpRefreshTimeout bounds the requests to a service that is known, before it is searched for again.
	upnpRefreshTimeout = 3 * time.Second
	// upnpPorts is how many outer ports are tried: another gateway behind the same router may have the first.
	upnpPorts = 4
	// upnpName marks mappings in the router's list as ours.
	upnpName = "planetmesh"
)

var errTaken = errors.New("its ports are mapped to another host")

// upnp speaks to an Internet Gateway Device.
type upnp struct {
	*asker
	port uint16

	at      Route         // on which the mapping was granted
	service *wan          // that granted it; nil: none
	outer   uint16        // its port
	foreign bool          // another client made the mapping: it stays
	added   time.Time     // when it was last requested
	granted time.Duration // for how long; 0: for ever
}

func (u *upnp) method() Method { return UPnP }

func (u *upnp) acquire(ctx context.Context, at Route, suggested netip.AddrPort) (lease, error) {
	if u.service != nil && u.at == at {
		if got, ok := u.refresh(ctx); ok {
			return got, nil
		}
	}
	got, err := u.forward(ctx, at, suggested.Port())
	return got, brief(err)
}

// refresh confirms or restores the mapping without a new search. It fails if the service has moved to another TCP
// port, as at most restarts of the router, or has lost its public address.
func (u *upnp) refresh(ctx context.Context) (lease, bool) {
	ctx, cancel := context.WithTimeout(ctx, upnpRefreshTimeout)
	defer cancel()
	address, err := u.service.externalAddress(ctx)
	if err != nil || inner(address) {
		return lease{}, false
	}
	left, err := u.add(ctx, u.service, u.at, u.outer)
	return lease{netip.AddrPortFrom(address, u.outer), left}, err == nil
}

// forward finds the device and has it forward a port, if possible this one.
func (u *upnp) forward(ctx context.Context, at Route, port uint16) (lease, error) {
	ctx, cancel := context.WithTimeout(ctx, upnpTimeout)
	defer cancel()
	service, address, err := u.discover(ctx, at)
	if err != nil {
		return lease{}, err
	}
	u.added = time.Time{} // an entry there may be that of an earlier run
	for n := range upnpPorts {
		if n > 0 {
			port = 49152 + rand.N[uint16](16384) // dynamic ports (RFC 6335, section 6)
		}
		left, err := u.add(ctx, service, at, port)
		if errors.Is(err, errTaken) {
			continue
		}
		if err != nil {
			return lease{}, err
		}
		u.at, u.service, u.outer = at, service, port
		return lease{netip.AddrPortFrom(address, port), left}, nil
	}
	return lease{}, errTaken
}

// add maps one external port, unless it is mapped and less than half of the lease has passed, and returns the time that
// is left. A mapping that was configured by hand stays as it is; some routers would give a port to the last client that
// asks.
func (u *upnp) add(ctx context.Context, service *wan, at Route, port uint16) (time.Duration, error) {
	local := netip.AddrPortFrom(at.Local, u.port)
	e, err := service.entry(ctx, port)
	leadsHere := err == nil && e.internal == local
	u.foreign = leadsHere && e.enabled && e.name != upnpName
	age := time.Since(u.added)
	switch {
	case u.foreign:
		return e.lease, nil
	case err == nil && (!leadsHere || e.name != upnpName):
		return 0, errTaken
	case err != nil || !e.enabled || u.added.IsZero():
	case u.granted == 0 && age < lifetime/2:
		return 0, nil
	case age+refreshInterval < u.granted/2:
		return u.granted - age, nil
	}
	granted := lifetime
	err = service.addMapping(ctx, port, local, granted)
	if c := code(err); c == upnpOnlyPermanent || c == upnpInvalidArgs {
		granted = 0
		err = service.addMapping(ctx, port, local, granted)
	}
	if code(err) == upnpConflict {
		return 0, errTaken
	}
	if err != nil {
		return 0, err
	}
	// The response does not say whether the router has shortened the lease.
	if e, err := service.entry(ctx, port); err == nil && e.lease > 0 && (granted == 0 || e.lease < granted) {
		granted = e.lease
	}
	u.added, u.granted = time.Now(), granted
	return granted, nil
}

func (u *upnp) release(ctx context.Context, _ Route) error {
	if u.foreign {
		return nil
	}
	return brief(u.service.deleteMapping(ctx, u.outer))
}
