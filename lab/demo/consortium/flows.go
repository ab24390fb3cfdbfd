package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// ports are open on every endpoint.
var ports = []int{22, 80, 443}

// dialLimit is how long a connection may take before it counts as denied.
const dialLimit = 1500 * time.Millisecond

// endpoint is the host of a site, or a laptop.
type endpoint struct {
	host, site   string
	organisation *organisation
	address      netip.Addr
	revoked      bool
}

func (e *endpoint) is(name string) bool {
	return name == "any" || name == "org:"+e.organisation.name || name == "site:"+e.site
}

type flow struct {
	from, to *endpoint
	port     int
}

func (f flow) declared() bool {
	return !f.from.revoked && !f.to.revoked && f.to.organisation.routes(f.from) && f.to.organisation.allows(f)
}

// allFlows leaves out the destinations that the source does not import, for which the default route is right.
func (c *consortium) allFlows() (flows []flow) {
	for _, from := range c.endpoints {
		for _, to := range c.endpoints {
			for _, port := range ports {
				if from != to && from.organisation.routes(to) {
					flows = append(flows, flow{from, to, port})
				}
			}
		}
	}
	return flows
}

// listen opens the ports on all hosts and laptops.
func (c *consortium) listen(ctx context.Context) (stop func(), _ error) {
	var listeners []net.Listener
	var wg sync.WaitGroup
	stop = func() {
		for _, l := range listeners {
			_ = l.Close() // a socket that stays is a leftover
		}
		wg.Wait()
	}
	for _, host := range append(slices.Collect(maps.Keys(lans)), laptop, nextLaptop) {
		for _, port := range ports {
			l, err := c.World().Host(host).Listen(ctx, "tcp4", fmt.Sprint("0.0.0.0:", port))
			if err != nil {
				return stop, err
			}
			listeners = append(listeners, l)
			wg.Go(func() {
				for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
					finish(conn)
				}
			})
		}
	}
	return stop, nil
}

// finish closes a connection after its peer has closed it.
func finish(conn net.Conn) {
	_ = conn.SetDeadline(time.Now().Add(dialLimit))
	_, _ = conn.Read(make([]byte, 1))
	_ = conn.Close()
}

func (c *consortium) connects(ctx context.Context, host string, to netip.Addr, port int) bool {
	ctx, cancel := context.WithTimeout(ctx, dialLimit)
	defer cancel()
	conn, err := c.World().Host(host).Dial(ctx, "tcp", netip.AddrPortFrom(to, uint16(port)).String())
	return err == nil && conn.Close() == nil
}

// checkFlows repeats all flows until the allowed ones connect. A denied flow must not connect in any round.
func (c *consortium) checkFlows(ctx context.Context) error {
	if err := c.awaitRoutes(ctx); err != nil {
		return err
	}
	flows := c.allFlows()
	faults := make([]error, len(flows))
	var passed error
	err := await(ctx, func() error {
		var wg sync.WaitGroup
		connected := make([]bool, len(flows))
		for n, f := range flows {
			wg.Go(func() { connected[n] = c.connects(ctx, f.from.host, f.to.address, f.port) })
		}
		wg.Wait()
		for n, f := range flows {
			faults[n] = nil
			if connected[n] != f.declared() {
				faults[n] = fmt.Errorf("%s to %s port %d: connects %t, declared %t", f.from.host, f.to.host, f.port, connected[n], f.declared())
			}
			if connected[n] {
				passed = errors.Join(passed, faults[n])
			}
		}
		if passed != nil {
			return nil
		}
		return errors.Join(faults...)
	})
	right := len(slices.DeleteFunc(faults, func(err error) bool { return err != nil }))
	leaks, uncounted := c.newLeaks(ctx)
	c.flows += len(flows)
	c.declared += right
	c.inClear += leaks
	fmt.Fprintf(c.out, "flows %d/%d as declared, in clear %d\n", right, len(flows), leaks)
	return errors.Join(err, passed, uncounted)
}

// awaitRoutes waits until each member has heard of the others: a gateway cannot protect a prefix that it does not know.
func (c *consortium) awaitRoutes(ctx context.Context) error {
	for _, f := range c.allFlows() {
		if f.port != ports[0] || f.from.revoked || f.to.revoked {
			continue
		}
		gateway := f.from.host
		if lans[gateway] != "" {
			gateway = "gw-" + gateway
		}
		if err := await(ctx, func() error { return c.Shell(ctx, gateway, fmt.Sprintf("ip route get %v | grep -q pm0", f.to.address)) }); err != nil {
			return err
		}
	}
	return nil
}

// newLeaks returns the packets that the provider has counted since the last call.
func (c *consortium) newLeaks(ctx context.Context) (int, error) {
	return c.ResetCounter(ctx, "isp", "ip filter leaks")
}

// checkLeakCounter is the control of newLeaks: without meshd, a packet for another site reaches the provider.
func (c *consortium) checkLeakCounter(ctx context.Context) error {
	return await(ctx, func() error {
		c.connects(ctx, "eth-main", netip.MustParseAddr("10.20.1.5"), ports[0])
		packets, err := c.newLeaks(ctx)
		if err == nil && packets == 0 {
			err = errors.New("the provider does not count an unencrypted packet")
		}
		return err
	})
}
