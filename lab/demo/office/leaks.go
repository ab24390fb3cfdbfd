package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// leakCounter is the provider's rule set. A leak is a packet on the uplink of a branch that is for the public web and
// DNS server, or for a domain controller.
const leakCounter = `table inet filter {
	counter leaks {}
	chain prerouting {
		type filter hook prerouting priority filter;
		iifname { lima, lagos } ip daddr { ` + wwwIPv4 + `, ` + dc1Address + `, ` + dc2Address + ` } counter name leaks
		iifname { lima, lagos } ip6 daddr ` + wwwIPv6 + ` counter name leaks
	}
}
`

// flow is traffic that must stay in the mesh.
type flow struct{ host, destination string }

var flows = []flow{{"pc", wwwIPv4}, {"pc", wwwIPv6}, {"pc", dc1Address}, {"pc", dc2Address}, {"dc2", wwwIPv4}, {"dc2", dc1Address}}

// send sends a datagram from a new port, so that no conntrack entry decides its route.
func (o *office) send(ctx context.Context, f flow) error {
	conn, err := o.World().Host(f.host).Dial(ctx, "udp", net.JoinHostPort(f.destination, "9"))
	if err != nil {
		return err
	}
	_, err = conn.Write([]byte("confidential"))
	return errors.Join(err, conn.Close())
}

// sendFlows sends datagrams of all flows, with a pause of 10 ms after each round.
func (o *office) sendFlows(ctx context.Context, rounds int) error {
	for range rounds {
		for _, f := range flows {
			if err := o.send(ctx, f); err != nil {
				return err
			}
		}
		if err := sleep.For(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// withFlows returns a step during which the hosts of the branches keep sending.
func (o *office) withFlows(step func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		done := make(chan error, 1)
		go func() { done <- step(ctx) }()
		var err error
		for err == nil && len(done) == 0 {
			err = o.sendFlows(ctx, 1)
		}
		return errors.Join(err, <-done)
	}
}

// newLeaks returns the packets that have leaked since the last call.
func (o *office) newLeaks(ctx context.Context) (int, error) {
	return o.ResetCounter(ctx, "isp", "inet filter leaks")
}

// checkLeakCounter is the control of newLeaks. It also shows that nothing but meshd keeps a flow from the uplink.
func (o *office) checkLeakCounter(ctx context.Context) error {
	o.section("Control: without meshd, every flow leaks")
	for _, f := range flows {
		if err := o.send(ctx, f); err != nil {
			return err
		}
		err := await(ctx, func() error {
			packets, err := o.newLeaks(ctx)
			if err == nil && packets != 1 {
				err = fmt.Errorf("the provider has counted %d packets from %s to %s, want 1", packets, f.host, f.destination)
			}
			return err
		})
		if err != nil {
			return err
		}
		fmt.Fprintf(o.out, "counted the packet from %s to %s\n", f.host, f.destination)
	}
	return nil
}
