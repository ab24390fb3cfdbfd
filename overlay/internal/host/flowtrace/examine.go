package flowtrace

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Host is a host of a LAN whose replies are missing. It tells Examine and Solicit where to send their packets.
type Host struct {
	Addr   netip.Addr
	Link   string      // the interface towards Addr
	Hop    netip.Addr  // Addr, or the router on the way there
	MAC    hostnet.MAC // of Hop; the zero value if it is not known
	Own    netip.Addr  // this gateway's address towards the host
	Remote netip.Addr  // an address at another site, as the source of a second ping; the zero value omits that ping
	Resend Kind        // the kind of probe packet to send with Own as its source; Other for none
}

// Answers says which packets a Host has answered.
type Answers struct {
	Sent          bool          // the packets have left the interface
	ARP           []hostnet.MAC // the first two MAC addresses that have answered ARP for Hop
	AsksForRemote bool          // the host has asked for Remote by ARP, as if Remote were in its subnet
	Own, Remote   bool          // the host has answered the ping from that address
	Resent        bool          // the host has answered the packet of Host.Resend
	// Direct is the source MAC address of the replies to Own, and Back is that of the replies to Remote.
	Direct, Back hostnet.MAC
}

const (
	// An examination sends its packets up to rounds times, roundTime apart.
	rounds, roundTime = 3, 300 * time.Millisecond
	// arpSize is the size of an ARP packet for IPv4 over Ethernet (RFC 826).
	arpSize = 28
)

// Examine sends each host an ARP request, pings from two sources and a packet of the probe, and returns the answers in
// the order of hosts. It sends and receives on a packet socket, so that the routes and the firewall of this gateway play
// no part. It takes up to a second.
//
// The caller compares the answers. For example, a host that answers the ping from Own, but not the ping from Remote, sends
// its packets for other sites elsewhere. A host that answers only ARP is present, but drops or misdirects IP packets.
func Examine(ctx context.Context, cfg Config, hosts []Host) ([]Answers, error) {
	const withARP = true
	c, err := openCapture(cfg, withARP)
	if err != nil {
		return nil, err
	}
	defer c.close()
	// This gateway would forward the replies to Remote to the other site. The netfilter trace serves only to drop those
	// replies before the overlay. The examination also works without the trace.
	cfg.DropBeforeOverlay = true
	if t, err := trace(cfg); err == nil {
		defer t.Close()
	}
	answers := make([]Answers, len(hosts))
	// Each round begins by sending the unanswered packets. Each tick reads the answers that have arrived.
	const ticksPerRound = int(roundTime / Interval)
	for tick := range rounds * ticksPerRound {
		complete := tick > int(settling/Interval) // never end before the settling time
		for i, h := range hosts {
			a := answers[i]
			if tick%ticksPerRound == 0 {
				cfg.sendUnanswered(c, h, a)
			}
			complete = complete && a.completeFor(h)
		}
		if complete || !loop.Sleep(ctx, Interval) {
			break
		}
		for f := range c.frames {
			for i, h := range hosts {
				cfg.record(&answers[i], h, f)
			}
		}
	}
	return answers, ctx.Err()
}

// completeFor reports whether a host has answered every ping and probe packet that Examine sends to it.
func (a Answers) completeFor(h Host) bool {
	pingsFromRemote := h.Remote.IsValid()
	resends := h.Resend != Other
	return a.Own && a.Remote == pingsFromRemote && a.Resent == resends
}

// sendUnanswered sends a host the packets that the host has not answered yet. It returns no error, because a failure
// shows in Answers.Sent.
func (p Probe) sendUnanswered(c *capture, h Host, a Answers) {
	link, err := net.InterfaceByName(h.Link)
	if err != nil {
		return
	}
	// Repeat the ARP request until it is answered. The answer supplies the MAC address if the caller did not know it.
	if len(a.ARP) > 0 {
		h.MAC = cmp.Or(h.MAC, a.ARP[0])
	} else if isEthernet := len(link.HardwareAddr) == len(h.MAC); isEthernet && h.Hop.Is4() {
		to, request := solicitation(link.HardwareAddr, h.Own, h.Hop)
		c.send(link.Index, to, request)
	}
	send := func(answered bool, p Probe, kind Kind, from netip.Addr) {
		if !answered && kind != Other && from.IsValid() {
			c.send(link.Index, h.MAC, p.Build(Packet{Kind: kind, From: netip.AddrPortFrom(from, 0), To: netip.AddrPortFrom(h.Addr, 0)}))
		}
	}
	ping := Probe{Protocol: "icmp", Token: p.Token}
	send(a.Own, ping, Request, h.Own)
	send(a.Remote, ping, Request, h.Remote)
	send(a.Resent, p, h.Resend, h.Own)
}

// record updates the answers of a host with one captured frame, which may be about another host.
func (p Probe) record(a *Answers, h Host, f frame) {
	if f.arp {
		if f.outgoing || len(f.data) < arpSize {
			return
		}
		sender := netip.AddrFrom4([4]byte(f.data[arpSenderIP:]))
		target := netip.AddrFrom4([4]byte(f.data[arpTargetIP:]))
		mac := hostnet.MAC(f.data[arpSenderMAC:])
		answersForHop := f.data[arpOperation] == arpReply && sender == h.Hop
		if answersForHop && !slices.Contains(a.ARP, mac) && len(a.ARP) < 2 { // two answers prove a duplicate address
			a.ARP = append(a.ARP, mac)
		}
		if sender == h.Addr && target == h.Remote {
			a.AsksForRemote = true
		}
		return
	}
	switch packet := p.parse(f.data); {
	case f.outgoing:
		a.Sent = a.Sent || packet.To.Addr() == h.Addr
	case packet.From.Addr() != h.Addr || packet.Kind == Other: // not an answer of this host
	case packet.Kind != Reply || packet.From.Port() != 0: // not an echo reply, so it answers the packet of h.Resend
		if packet.To.Addr() == h.Own && h.Resend != Other {
			a.Resent, a.Direct = true, f.from
		}
	default: // an echo reply
		if packet.To.Addr() == h.Own {
			a.Own, a.Direct = true, f.from
		}
		if packet.To.Addr() == h.Remote {
			a.Remote, a.Back = true, f.from
		}
	}
}

// frame is a captured packet, without its link-layer header.
type frame struct {
	link          int // the index of the interface
	outgoing, arp bool
	from          hostnet.MAC // the source MAC address
	data          []byte      // valid until the next frame
}
