package diagnose

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// A request is sent up to probeTries times, probeInterval apart.
const (
	probeTries    = 4
	probeInterval = 400 * time.Millisecond
)

func newToken() uint32 {
	var b [4]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint32(b[:])
}

// cross prepares the observation of a flow.
func (s *Service) cross(flow peerapi.Flow, token uint32) *crossing {
	c := &crossing{Service: s, flow: flow, in: s.linkTo(flow.From), out: s.linkTo(flow.To)}
	c.config = flowtrace.Config{Probe: flowtrace.Probe{Protocol: flow.Protocol, Port: flow.Port, Token: token}, IPv6: flow.To.Is6(), Link: s.cfg.Interface}
	for _, link := range []string{c.in, c.out} {
		if link != "" && link != noInterface && !slices.Contains(c.config.Links, link) {
			c.config.Links = append(c.config.Links, link)
		}
	}
	return c
}

// packet returns the addresses that a packet of the client has when it enters this gateway.
func (c *crossing) packet() flowtrace.Packet {
	from, to := c.cfg.Map.ToLAN(c.flow.From), c.flow.To
	if c.in != c.cfg.Interface {
		to = c.cfg.Map.ToLAN(to)
	}
	return flowtrace.Packet{Kind: flowtrace.Request, From: netip.AddrPortFrom(from, 0), To: netip.AddrPortFrom(to, 0)}
}

// sender returns what makes the packets of the client enter this gateway.
func (c *crossing) sender() (flowtrace.Sender, error) {
	p := c.packet()
	return c.cfg.Network.Sender(c.in, c.neighbour(p.From.Addr(), c.in).MAC, p.To.Addr())
}

// run sends the flow and observes it: a request until it is answered, and then a packet of the size of the MTU. A TCP
// connection is reset before that packet, so that no service accepts it.
func (c *crossing) run(ctx context.Context, sender flowtrace.Sender, rtt time.Duration) error {
	observer, err := c.cfg.Network.Observe(c.config)
	if err != nil {
		return err
	}
	defer func() { c.Observation = observer.Finish() }()
	p := c.packet()
	// exchange sends p and waits for packets of some kinds. The observation shows why a packet could not be sent.
	exchange := func(wait time.Duration, kinds ...flowtrace.Kind) bool {
		_ = sender.Send(c.config.Build(p))
		for end := time.Now().Add(wait); time.Now().Before(end) && loop.Sleep(ctx, flowtrace.Interval); {
			if fates := observer.Captured(); slices.ContainsFunc(kinds, func(k flowtrace.Kind) bool { return fates[k].Seen() }) {
				return true
			}
		}
		return false
	}
	if c.config.Contain {
		exchange(0)
		return nil
	}
	for try := 0; try < probeTries && !exchange(probeInterval+rtt/2, flowtrace.Reply, flowtrace.Error); try++ {
		err = ctx.Err()
	}
	switch reply := observer.Captured()[flowtrace.Reply].First; {
	case reply.Refused || reply.Kind == flowtrace.Other && c.flow.Protocol != "udp":
	case c.flow.Protocol == "tcp":
		loop.Sleep(ctx, 2*flowtrace.Interval) // a client that exists resets first, which shows its route
		c.clientResets = observer.Captured()[flowtrace.Reset].In != ""
		p.Kind = flowtrace.Reset
		exchange(0)
		p.Kind, p.Ack, p.Size = flowtrace.LargeRequest, reply.Seq+1, c.cfg.MTU
		exchange(0)
	default:
		p.Kind, p.Size = flowtrace.LargeRequest, c.cfg.MTU
		exchange(probeInterval/2+rtt, flowtrace.LargeReply, flowtrace.TooBig)
	}
	return err
}
