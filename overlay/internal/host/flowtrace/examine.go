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

// Host is a host of a LAN whose replies are missing.
type Host struct {
	Addr   netip.Addr
	Link   string
	Hop    netip.Addr  // Addr, or the router on the way there
	MAC    hostnet.MAC // of Hop; the zero value if it is not known
	Own    netip.Addr  // this gateway's address towards it
	Remote netip.Addr  // an address at another site; the zero value sends no ping from there
	Resend Kind        // the packet of the probe that is sent again from Own; Other for none
}

// Answers says which packets a Host has answered.
type Answers struct {
	Sent          bool          // the packets have left the interface
	ARP           []hostnet.MAC // have answered for Hop
	AsksForRemote bool          // by ARP, as if Remote were in its subnet
	Own, Remote   bool          // the pings from these addresses
	Resent        bool
	// Direct and Back are the senders of the frames with the replies to Own and to Remote.
	Direct, Back hostnet.MAC
}

const (
	// rounds and roundTime bound an examination.
	rounds, roundTime = 3, 300 * time.Millisecond
	// arpSize is that of ARP for IPv4 over Ethernet (RFC 826).
	arpSize = 28
)

// Examine sends hosts an ARP request, pings from two sources and a packet of the probe. It sends and receives on a
// packet socket, so that the routes and the firewall of this gateway play no part. It takes up to a second.
func Examine(ctx context.Context, cfg Config, hosts []Host) ([]Answers, error) {
	c, err := openCapture(cfg, true)
	if err != nil {
		return nil, err
	}
	defer c.close()
	cfg.Contain = true // the replies to Remote
	if t, err := trace(cfg); err == nil {
		defer t.Close()
	}
	answers := make([]Answers, len(hosts))
	for tick := range rounds * int(roundTime/Interval) {
		complete := tick > int(settling/Interval)
		for i, h := range hosts {
			a := answers[i]
			if tick%int(roundTime/Interval) == 0 {
				cfg.question(c, h, a)
			}
			complete = complete && a.Own && a.Remote == h.Remote.IsValid() && a.Resent == (h.Resend != Other)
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

// question sends what is still unanswered. An error shows as a packet that has not left.
func (p Probe) question(c *capture, h Host, a Answers) {
	link, err := net.InterfaceByName(h.Link)
	if err != nil {
		return
	}
	if len(a.ARP) > 0 {
		h.MAC = cmp.Or(h.MAC, a.ARP[0])
	} else if len(link.HardwareAddr) == len(h.MAC) && h.Hop.Is4() {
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

func (p Probe) record(a *Answers, h Host, f frame) {
	if f.arp {
		if f.outgoing || len(f.data) < arpSize {
			return
		}
		sender, target, isReply := netip.AddrFrom4([4]byte(f.data[14:])), netip.AddrFrom4([4]byte(f.data[24:])), f.data[7] == arpReply
		if mac := hostnet.MAC(f.data[8:]); isReply && sender == h.Hop && !slices.Contains(a.ARP, mac) && len(a.ARP) < 2 {
			a.ARP = append(a.ARP, mac)
		}
		a.AsksForRemote = a.AsksForRemote || sender == h.Addr && target == h.Remote
		return
	}
	switch packet := p.parse(f.data); {
	case f.outgoing:
		a.Sent = a.Sent || packet.To.Addr() == h.Addr
	case packet.From.Addr() != h.Addr || packet.Kind == Other:
	case packet.Kind != Reply || packet.From.Port() != 0: // not an echo reply
		if packet.To.Addr() == h.Own && h.Resend != Other {
			a.Resent, a.Direct = true, f.from
		}
	default:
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
	link          int
	outgoing, arp bool
	from          hostnet.MAC
	data          []byte // valid until the next frame
}
