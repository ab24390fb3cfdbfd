package diagnose

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// A request is sent up to probeTries times, probeInterval apart.
const (
	probeTries    = 4
	probeInterval = 400 * time.Millisecond
)

// newToken returns a random token, by which an observer recognises the packets of one test flow.
func newToken() uint32 {
	var b [4]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint32(b[:])
}

// newCrossing prepares the observation of a flow whose packets carry token.
func (s *Service) newCrossing(flow meshtypes.Flow, token uint32) *crossing {
	c := &crossing{Service: s, flow: flow, in: s.linkTo(flow.From), out: s.linkTo(flow.To)}
	c.config = flowtrace.Config{
		Probe: flowtrace.Probe{Protocol: flow.Protocol, Port: flow.Port, Token: token},
		IPv6:  flow.To.Is6(),
		Link:  s.cfg.Interface,
	}
	for _, link := range []string{c.in, c.out} {
		if link != "" && link != noInterface && !slices.Contains(c.config.Links, link) {
			c.config.Links = append(c.config.Links, link)
		}
	}
	return c
}

// clientPacket returns a request with the addresses that a packet of the client has when it enters this gateway. The flow
// has mesh addresses, but a host of a mapped LAN uses the addresses of its own wire.
func (c *crossing) clientPacket() flowtrace.Packet {
	from, to := c.cfg.Map.ToLAN(c.flow.From), c.flow.To
	if c.in != c.cfg.Interface {
		to = c.cfg.Map.ToLAN(to)
	}
	return flowtrace.Packet{Kind: flowtrace.Request, From: netip.AddrPortFrom(from, 0), To: netip.AddrPortFrom(to, 0)}
}

// openSender returns a Sender whose packets enter this gateway as if the client had sent them. The caller must close it.
func (c *crossing) openSender() (flowtrace.Sender, error) {
	p := c.clientPacket()
	return c.cfg.Network.Sender(c.in, c.neighbour(p.From.Addr(), c.in).MAC, p.To.Addr())
}

// sendAndObserve sends the flow, and stores what it observes in c.Observation. It repeats a small request until the
// request is answered. It then sends a packet of the size of the MTU, to find rules and links that drop only large
// packets. It resets a TCP connection before that packet, so that no service accepts the data. rtt is the round-trip
// time to the far gateway.
func (c *crossing) sendAndObserve(ctx context.Context, sender flowtrace.Sender, rtt time.Duration) error {
	observer, err := c.cfg.Network.Observe(c.config)
	if err != nil {
		return err
	}
	defer func() { c.Observation = observer.Finish() }()
	p := c.clientPacket()
	// exchange sends p, and reports whether a packet of one of the kinds is seen within wait. exchange(0) only sends.
	exchange := func(wait time.Duration, kinds ...flowtrace.Kind) bool {
		_ = sender.Send(c.config.Build(p)) // the observation shows why a packet could not be sent
		for end := time.Now().Add(wait); time.Now().Before(end) && loop.Sleep(ctx, flowtrace.Interval); {
			if fates := observer.Captured(); slices.ContainsFunc(kinds, func(k flowtrace.Kind) bool { return fates[k].Seen() }) {
				return true
			}
		}
		return false
	}
	if c.config.DropBeforeOverlay { // the request is dropped before the tunnel, so no answer can come
		exchange(0)
		return nil
	}
	for range probeTries {
		if exchange(probeInterval+rtt/2, flowtrace.Reply, flowtrace.Error) {
			break
		}
		err = ctx.Err()
	}
	reply := observer.Captured()[flowtrace.Reply].First
	replyMissing := reply.Kind == flowtrace.Other && c.flow.Protocol != "udp" // a UDP service need not reply
	switch {
	case reply.Refused || replyMissing: // the small request has failed, so no large packet follows
	case c.flow.Protocol == "tcp":
		// If the client exists, it answers the unexpected SYN-ACK with a reset, which shows its route. Let it go first.
		loop.Sleep(ctx, 2*flowtrace.Interval)
		c.clientResets = observer.Captured()[flowtrace.Reset].In != ""
		p.Kind = flowtrace.Reset
		exchange(0)
		p.Kind = flowtrace.LargeRequest
		p.Ack = reply.Seq + 1
		p.Size = c.cfg.MTU
		exchange(0)
	default:
		p.Kind = flowtrace.LargeRequest
		p.Size = c.cfg.MTU
		exchange(probeInterval/2+rtt, flowtrace.LargeReply, flowtrace.TooBig)
	}
	return err
}
