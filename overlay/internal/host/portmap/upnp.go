package portmap

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"time"
)

const (
	// upnpTimeout bounds the time from discovery to a granted mapping: half a dozen requests to a router with a slow CPU.
	upnpTimeout = 10 * time.Second
	// upnpRefreshTimeout bounds the requests to a known service. After that time, discovery starts again.
	upnpRefreshTimeout = 3 * time.Second
	// upnpPorts is how many external ports are tried. Another mesh gateway behind the same router may have the first port.
	upnpPorts = 4
	// upnpName marks mappings in the router's list as ours.
	upnpName = "planetmesh"
)

var errTaken = errors.New("its ports are mapped to another host")

// upnp speaks to an Internet Gateway Device. It first discovers the router's WAN service, an HTTP endpoint that manages
// the port mappings. Discovery takes several requests, so a renewal goes straight to the known service.
type upnp struct {
	*udpClient
	port uint16 // the UDP port of this host

	// These fields describe the current mapping.
	route        Route         // the route on which the mapping was granted
	service      *wanService   // the service that has granted the mapping; nil before the first mapping
	externalPort uint16        // the router's port
	foreign      bool          // another client has made the mapping, so release does not delete it
	added        time.Time     // when the mapping was last requested
	granted      time.Duration // the lease from that request; 0 means permanent
}

func (u *upnp) method() Method { return UPnP }

// acquire first tries the known service, and falls back to discovery.
func (u *upnp) acquire(ctx context.Context, at Route, suggested netip.AddrPort) (lease, error) {
	if u.service != nil && u.route == at {
		if got, ok := u.refresh(ctx); ok {
			return got, nil
		}
	}
	got, err := u.discoverAndMap(ctx, at, suggested.Port())
	return got, briefError(err)
}

// refresh confirms or restores the mapping without a new discovery, and reports whether that has worked. It fails if the
// service has lost its public address, or has moved to another TCP port, as after most restarts of the router.
func (u *upnp) refresh(ctx context.Context) (lease, bool) {
	ctx, cancel := context.WithTimeout(ctx, upnpRefreshTimeout)
	defer cancel()
	address, err := u.service.externalAddress(ctx)
	if err != nil || isNonPublic(address) {
		return lease{}, false
	}
	left, err := u.ensureMapping(ctx, u.service, u.route, u.externalPort)
	return lease{netip.AddrPortFrom(address, u.externalPort), left}, err == nil
}

// discoverAndMap finds the router's service and adds a mapping. It tries the given external port first, and then random ports.
func (u *upnp) discoverAndMap(ctx context.Context, at Route, port uint16) (lease, error) {
	ctx, cancel := context.WithTimeout(ctx, upnpTimeout)
	defer cancel()
	service, address, err := u.discover(ctx, at)
	if err != nil {
		return lease{}, err
	}
	u.added = time.Time{} // an existing entry may be from an earlier run, so its age is unknown
	for n := range upnpPorts {
		if n > 0 {
			port = 49152 + rand.N[uint16](16384) // dynamic ports (RFC 6335, section 6)
		}
		left, err := u.ensureMapping(ctx, service, at, port)
		if errors.Is(err, errTaken) {
			continue
		}
		if err != nil {
			return lease{}, err
		}
		u.route = at
		u.service = service
		u.externalPort = port
		return lease{netip.AddrPortFrom(address, port), left}, nil
	}
	return lease{}, errTaken
}

// ensureMapping makes sure that an external port is mapped to this host, and returns the remaining lease; 0 means permanent.
// It first reads the router's entry for the port, because some routers give a port to the last client that asks:
//   - An entry that is not ours, such as one configured by hand, stays as it is. If that entry is enabled and leads to
//     this host's port, it is used. Otherwise the error is errTaken.
//   - Our own entry is requested again only if it is missing or disabled, if its age is unknown, or if about half of its
//     lease has passed.
func (u *upnp) ensureMapping(ctx context.Context, service *wanService, at Route, port uint16) (time.Duration, error) {
	local := netip.AddrPortFrom(at.Local, u.port)
	e, err := service.entry(ctx, port)
	exists := err == nil
	leadsHere := exists && e.internal == local
	isOurs := leadsHere && e.name == upnpName
	u.foreign = leadsHere && e.enabled && !isOurs
	age := time.Since(u.added)
	switch {
	case u.foreign:
		return e.lease, nil
	case exists && !isOurs:
		return 0, errTaken
	case !exists || !e.enabled || u.added.IsZero(): // the mapping is requested below
	case u.granted == 0 && age < lifetime/2: // a permanent mapping that was requested recently
		return 0, nil
	case age+refreshInterval < u.granted/2: // the next refresh is still within the first half of the lease
		return u.granted - age, nil
	}
	granted := lifetime
	err = service.addMapping(ctx, port, local, granted)
	// Some routers grant only permanent mappings, which have the lease 0.
	if c := upnpErrorCode(err); c == upnpOnlyPermanent || c == upnpInvalidArgs {
		granted = 0
		err = service.addMapping(ctx, port, local, granted)
	}
	if upnpErrorCode(err) == upnpConflict {
		return 0, errTaken
	}
	if err != nil {
		return 0, err
	}
	// The response does not say whether the router has shortened the lease.
	if e, err := service.entry(ctx, port); err == nil && e.lease > 0 {
		if granted == 0 || e.lease < granted {
			granted = e.lease
		}
	}
	u.added = time.Now()
	u.granted = granted
	return granted, nil
}

func (u *upnp) release(ctx context.Context, _ Route) error {
	if u.foreign {
		return nil
	}
	return briefError(u.service.deleteMapping(ctx, u.externalPort))
}
