package podnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// RouteSet is what a gateway with meshd must know about the pods of its site:
// the body of PUT /v1/routesets/NAME on its control socket.
type RouteSet struct {
	// Announce has the prefixes that the gateway announces to the other sites.
	Announce []netip.Prefix `json:"announce"`
	// LAN has the routes that the gateway installs on its own host.
	LAN []LANRoute `json:"lan"`
}

// LANRoute is a prefix behind a host in a LAN of the site.
type LANRoute struct {
	Prefix netip.Prefix `json:"prefix"`
	Via    netip.Addr   `json:"via"`
}

// RouteSetName is the NAME of the route set of a cluster.
func RouteSetName(cluster string) string { return "kubeinit-" + cluster }

// RouteSetOf returns the route set for the gateways of a site. Without the LAN routes, packets from other sites would
// get no further than the gateway. A node that is itself the gateway has its pods on a bridge, and needs no LAN route.
// In a dual-stack cluster, second is the network of the second address family.
func RouteSetOf(n Network, site string, second ...Network) (RouteSet, error) {
	out, err := n.routeSet(site)
	for _, family := range second {
		more, moreErr := family.routeSet(site)
		err = errors.Join(err, moreErr)
		out.Announce = append(out.Announce, more.Announce...)
		out.LAN = append(out.LAN, more.LAN...)
	}
	slices.SortFunc(out.LAN, func(a, b LANRoute) int { return byPrefix(a.Prefix, b.Prefix) })
	return out, err
}

// routeSet returns a site's route set for one address family.
func (n Network) routeSet(site string) (RouteSet, error) {
	if err := n.Check(); err != nil {
		return RouteSet{}, err
	}
	s, ok := n.site(site)
	if !ok {
		return RouteSet{}, fmt.Errorf("site %s: is not in the pod network", site)
	}
	out := RouteSet{Announce: []netip.Prefix{s.Block}, LAN: []LANRoute{}}
	for _, h := range n.Nodes {
		if h.Site == site && h.Address != s.Gateway {
			out.LAN = append(out.LAN, LANRoute{h.Range, h.Address})
		}
	}
	return out, nil
}

// JSON returns the route set as the body of the request.
func (r RouteSet) JSON() []byte { return indentedJSON(r) }

// OpenVPN describes how a site with an OpenVPN router is attached to the mesh, and which parts are already set up.
// Such a site has no meshd of its own; its router connects to a gateway with meshd. kubeinit does not configure the
// router, so the operator gets Instructions.
type OpenVPN struct {
	// Gateway is the name in the mesh of the gateway to which the router connects. Host is the name of that machine.
	Gateway, Host string
	// Attachment is the name of the router's entry in the gateway's meshd.yaml, and Prefixes are the prefixes of that
	// entry. Both are empty if the entry is not known.
	Attachment string
	Prefixes   []netip.Prefix
	// Interface is the tunnel's name on the router, such as vtun0.
	Interface string
	// Granted says that the gateway may announce the site's pod block. Attached says that the entry in meshd.yaml lists
	// the block. Routed says that the router has the routes to the pods.
	Granted, Attached, Routed bool
}

// Instructions returns the commands with which the operator makes the pods of a site behind an OpenVPN router reachable.
// There are three steps. The result omits each step that o reports as done, so it is empty if nothing is missing.
//  1. On an issuer, which is a gateway that signs certificates, allow the gateway to announce the site's pod block.
//  2. On the gateway, add the block to the router's entry in meshd.yaml.
//  3. On the router, add static routes. The result has the commands both for VyOS and for other Linux routers.
//
// The blackhole route keeps packets for unallocated addresses of the block from looping back into the tunnel.
func Instructions(n Network, site string, o OpenVPN) (string, error) {
	set, err := RouteSetOf(n, site)
	if err != nil {
		return "", err
	}
	s, _ := n.site(site) // RouteSetOf has checked that the site exists
	var b strings.Builder
	if !o.Granted {
		fmt.Fprintf(&b, "# on an issuer: let %s announce the pods of %s\n", o.Host, site)
		fmt.Fprintf(&b, "meshd grants add %s %s\n", o.Gateway, s.Block)
	}
	if !o.Attached {
		b.WriteString(o.attachmentInstructions(s))
	}
	if o.Routed {
		return b.String(), nil
	}
	fmt.Fprintf(&b, "# on the router of %s, with VyOS 1.4 or later: the pods there, then all others through its tunnel\n", site)
	b.WriteString("configure\n")
	for _, r := range set.LAN {
		b.WriteString(vyosRoute(r.Prefix, "next-hop", r.Via.String()))
	}
	b.WriteString(vyosRoute(s.Block, "blackhole"))
	b.WriteString(vyosRoute(n.Supernet, "interface", o.Interface))
	b.WriteString("commit\nsave\nexit\n")
	fmt.Fprintf(&b, "# on the router of %s, with another Linux: the same, and again after a restart\n", site)
	for _, r := range set.LAN {
		fmt.Fprintf(&b, "ip route replace %s via %s\n", r.Prefix, r.Via)
	}
	fmt.Fprintf(&b, "ip route replace blackhole %s\n", s.Block)
	fmt.Fprintf(&b, "ip route replace %s dev %s\n", n.Supernet, o.Interface)
	return b.String(), nil
}

// attachmentInstructions returns the instructions that add the site's pod block to the router's entry in meshd.yaml.
func (o OpenVPN) attachmentInstructions(s Site) string {
	entry, have := "the entry "+o.Attachment, o.Prefixes
	if o.Attachment == "" { // the entry is not known, so assume that it lists the site's LANs
		entry, have = "the entry for the router of "+s.Name, s.LANs
	}
	var prefixes []string
	for _, p := range append(slices.Clone(have), s.Block) {
		if !slices.Contains(prefixes, p.String()) {
			prefixes = append(prefixes, p.String())
		}
	}
	return fmt.Sprintf("# on %s, in meshd.yaml: the prefixes of %s below openvpn, in place of those that are there\n", o.Host, entry) +
		fmt.Sprintf("prefixes: [%s]\n", strings.Join(prefixes, ", ")) +
		fmt.Sprintf("# then, on %s\nkill -HUP $(pidof meshd)\n", o.Host)
}

// vyosRoute returns the VyOS command for a static route. to has the words of the route's target.
func vyosRoute(p netip.Prefix, to ...string) string {
	six := ""
	if p.Addr().Is6() {
		six = "6"
	}
	return fmt.Sprintf("set protocols static route%s %s %s\n", six, p, strings.Join(to, " "))
}
