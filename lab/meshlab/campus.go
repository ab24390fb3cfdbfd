package meshlab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// CampusDrawing is the world of a Campus.
const CampusDrawing = `  nas  192.168.1.5 ─ gw-zurich ─┐                ┌─ gw-a ─┐
       as 10.200.6.5            ├─── internet ───┤        ├─ router ─ 10.30.1.5  pc
  desk 192.168.1.5 ─ gw-lima ───┘                └─ gw-b ─┘
       as 10.200.7.5                             site campus
`

// Campus is three sites. Two have the same LAN, and the third has two gateways that exchange routes with its router
// as docs/routing.md says. zurich and campus also have IPv6.
type Campus struct {
	*Lab
	page    string
	daemons []*netlab.Process
}

// CampusGateways are those of site campus, the preferred one first, with their addresses on the router's network.
var CampusGateways = [2]struct{ Host, IPv4, IPv6 string }{{"gw-a", "10.30.0.2", "fd30::2"}, {"gw-b", "10.30.0.3", "fd30::3"}}

func prefixes(words string) (out []netip.Prefix) {
	for word := range strings.FieldsSeq(words) {
		out = append(out, netip.MustParsePrefix(word))
	}
	return out
}

func campusTopology() (t netlab.Topology) {
	AddHost(&t, "gw-zurich", "internet eth0 203.0.113.1/24", "zurich eth1 192.168.1.1/24 fd06::1/64")
	AddHost(&t, "nas", "zurich eth0 192.168.1.5/24 fd06::5/64")
	AddHost(&t, "gw-lima", "internet eth0 203.0.113.2/24", "lima eth1 192.168.1.1/24")
	AddHost(&t, "desk", "lima eth0 192.168.1.5/24")
	for n, g := range CampusGateways {
		AddHost(&t, g.Host, fmt.Sprintf("internet eth0 203.0.113.%d/24", 3+n), "transit eth1 "+g.IPv4+"/24 "+g.IPv6+"/64")
	}
	AddHost(&t, "router", "transit eth0 10.30.0.1/24 fd30::1/64", "campus eth1 10.30.1.1/24 fd30:0:0:1::1/64").Forward = true
	AddHost(&t, "pc", "campus eth0 10.30.1.5/24 fd30:0:0:1::5/64")
	return t
}

// StartCampus builds the world, without any daemon. page is the path of docs/routing.md.
func StartCampus(ctx context.Context, meshd, page string) (*Campus, error) {
	lab, err := Start(ctx, campusTopology(), meshd)
	return &Campus{Lab: lab, page: page}, err
}

// Connect starts the routing daemons and the mesh. daemon is frr or bird, and protocol ospf or bgp; the router runs FRR.
func (c *Campus) Connect(ctx context.Context, daemon, protocol string) error {
	err := c.startFRR(ctx, "router", protocol, "frr-router-"+protocol)
	for _, g := range CampusGateways {
		if daemon == "frr" {
			err = errors.Join(err, c.startFRR(ctx, g.Host, protocol, "frr-"+protocol))
		} else {
			err = errors.Join(err, c.startBIRD(ctx, g.Host, "bird", "bird-"+protocol))
		}
	}
	preferred, unread := Recipe(c.page, "yaml\nannounce:")
	if err = errors.Join(err, unread); err != nil {
		return err
	}
	preferred += "dns: {hosts: {pc: 10.30.1.5}}\n"
	const founder = "gw-zurich"
	for _, g := range []struct{ host, site, grant, config string }{
		{founder, "zurich", "10.200.6.0/24 fd06::/64", "map: {192.168.1.0/24: 10.200.6.0/24}\ndns: {hosts: {nas: 192.168.1.5}}\n"},
		{"gw-lima", "lima", "10.200.7.0/24", "map: {192.168.1.0/24: 10.200.7.0/24}\ndns: {hosts: {desk: 192.168.1.5}}\n"},
		{"gw-a", "campus", "10.30.0.0/16 fd30::/48", preferred},
		{"gw-b", "campus", "10.30.0.0/16 fd30::/48", strings.ReplaceAll(preferred, "priority: 10", "priority: 20")},
	} {
		gateway := Gateway{Host: g.host, Site: g.site, Prefixes: prefixes(g.grant)}
		if g.host == founder {
			_, err = c.Init(ctx, "acme", gateway)
		} else {
			err = c.enrol(ctx, founder, gateway, "--gateway", g.host)
		}
		if err = errors.Join(err, c.world.Host(g.host).WriteFile("meshd.yaml", []byte(g.config), 0o644)); err != nil {
			return err
		}
		if err := c.RunGateway(ctx, g.host); err != nil {
			return err
		}
	}
	return nil
}

// RunGateway starts meshd on a host that Connect has configured.
func (c *Campus) RunGateway(ctx context.Context, host string) error {
	return c.Run(ctx, host, "--config", "meshd.yaml")
}

// startFRR starts Debian's daemons, and has vtysh load a block of the page as it loads frr.conf. The mounts and /run
// are the host's own.
func (c *Campus) startFRR(ctx context.Context, host, protocol, tag string) error {
	if err := c.Shell(ctx, host, "mount -t tmpfs tmpfs /var/tmp; chmod 755 /run; install -d -o frr -g frr /run/frr"); err != nil {
		return err
	}
	for _, name := range []string{"zebra", "bfdd", protocol + "d"} {
		if err := c.startDaemon(ctx, host, "/run/frr/"+name+".vty", "/usr/lib/frr/"+name, "-P", "0", "-f", "/dev/null", "--log", "stdout"); err != nil {
			return err
		}
	}
	if err := c.writeRecipe(host, "frr.conf", tag); err != nil {
		return err
	}
	return c.Shell(ctx, host, "vtysh -f frr.conf >&2")
}

func (c *Campus) startBIRD(ctx context.Context, host string, tags ...string) error {
	if err := errors.Join(c.writeRecipe(host, "bird.conf", tags...), c.Shell(ctx, host, "mkdir /run/bird; bird -p -c bird.conf")); err != nil {
		return err
	}
	return c.startDaemon(ctx, host, "/run/bird/bird.ctl", "bird", "-f", "-c", "bird.conf")
}

func (c *Campus) writeRecipe(host, file string, tags ...string) error {
	text, err := Recipe(c.page, tags...)
	if err != nil {
		return err
	}
	return c.world.Host(host).WriteFile(file, []byte(text), 0o644)
}

// startDaemon returns when a program has made its socket.
func (c *Campus) startDaemon(ctx context.Context, host, socket, program string, args ...string) error {
	p, err := c.world.Host(host).Start(context.WithoutCancel(ctx), program, args...)
	if err != nil {
		return err
	}
	c.daemons = append(c.daemons, p)
	if err := Await(ctx, func() error { return c.Shell(ctx, host, "test -S "+socket) }); err != nil {
		return errors.Join(err, LogEnd(program, p))
	}
	return nil
}

// StopRouting ends the routing daemons, which remove their routes. zebra 8.4 may leave unused next-hop objects, which
// it then deletes by their protocol, RTPROT_ZEBRA.
func (c *Campus) StopRouting(ctx context.Context) error {
	var g errgroup.Group
	for _, p := range c.daemons {
		g.Go(func() error { return p.Stop(ctx) })
	}
	err := g.Wait()
	for _, gateway := range CampusGateways {
		err = errors.Join(err, c.Shell(ctx, gateway.Host, "ip nexthop flush protocol 11"))
	}
	return err
}

// SetCables cuts or restores both links of a gateway. Its neighbours keep their activeGateway, as behind a switch.
func (c *Campus) SetCables(ctx context.Context, host string, link netlab.Link) error {
	h := c.world.Host(host)
	return errors.Join(h.SetLink(ctx, "eth1", link, link), h.SetLink(ctx, "eth0", link, link))
}

// AwaitNextHop waits until the router has a route for a prefix through one next hop only, or none for "".
func (c *Campus) AwaitNextHop(ctx context.Context, prefix, hop string) error {
	family := "-4"
	if strings.Contains(prefix, ":") {
		family = "-6"
	}
	return Await(ctx, func() error {
		out, err := c.world.Host("router").Run(ctx, "ip", family, "route", "show", prefix)
		if err == nil && (hop == "" && out != "" || hop != "" && (strings.Count(out, "via ") != 1 || !strings.Contains(out, "via "+hop+" "))) {
			err = fmt.Errorf("the router has %q for %s, want next hop %q", out, prefix, hop)
		}
		return err
	})
}
