// Trust destroys the machine that founded a mesh, lets sites join and renew without it, and
// revokes a gateway whose keys were stolen.
//
// It needs root, or an ordinary user where user namespaces are allowed. This is make demo-trust.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

const short = "certificateLifetime: 2m\n"

var sites = []meshlab.Site{{Name: "zurich", Config: short}, {Name: "kyoto", Config: short}, {Name: "lagos"}, {Name: "lima"}, {Name: "oslo"}, {Name: "attacker"}}

func main() { meshlab.Main("demo-trust", run) }

type demo struct {
	*meshlab.Internet
	out    io.Writer
	result string
}

func run(ctx context.Context, meshd string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	w, err := meshlab.StartInternet(ctx, meshd, sites...)
	if err != nil {
		return err
	}
	d := demo{w, out, "demo-trust:"}
	leftovers, err := w.Tidily(ctx, func() error {
		return harness.Steps(ctx, d.found, d.outlive, d.steal, d.lockOut, d.passOn)
	})
	if err != nil {
		return err
	}
	return harness.Conclude(out, d.result, leftovers)
}

func (d *demo) show(ctx context.Context, host, command string) error {
	return d.Show(ctx, d.out, host, strings.Fields(command)...)
}

func (d *demo) reach(ctx context.Context, hosts ...string) (*netlab.Matrix, error) {
	m, _, err := d.WaitFull(ctx, netlab.PingOptions{Hosts: hosts}, nil)
	if err == nil {
		fmt.Fprint(d.out, m)
	}
	return m, err
}

func (d *demo) found(ctx context.Context) error {
	meshlab.Section(d.out, "zurich founds a mesh whose certificates last two minutes; kyoto and lagos join")
	d.Sites = sites[:3]
	if err := errors.Join(d.Found(ctx), d.RunAll(ctx)); err != nil {
		return err
	}
	_, err := d.reach(ctx, "zurich", "kyoto", "lagos")
	return errors.Join(err, d.show(ctx, "gw-zurich", "issuer add gw-kyoto --yes"))
}

func (d *demo) outlive(ctx context.Context) error {
	meshlab.Section(d.out, "gw-zurich is destroyed; lima and oslo join through kyoto, and all renew there within a minute or two")
	err := d.Destroy(ctx, "gw-zurich")
	for i, s := range sites[3:5] {
		lan := netip.MustParsePrefix(fmt.Sprintf("10.0.%d.0/24", i+4))
		err = errors.Join(err, d.Add(ctx, "gw-kyoto", meshlab.Gateway{Host: "gw-" + s.Name, Site: s.Name, Prefixes: []netip.Prefix{lan}}))
	}
	living, renewed, ends := sites[1:5], 0, time.Now().Add(2*time.Minute) // no certificate of now lasts longer
	for ; err == nil && renewed < len(living); renewed++ {
		err = meshlab.Await(ctx, func() error {
			s, err := d.Status(ctx, "gw-"+living[renewed].Name)
			if !s.Self.NotAfter.After(ends) {
				return errors.Join(err, fmt.Errorf("%s has not renewed", living[renewed].Name))
			}
			fmt.Fprintf(d.out, "%s is certified until %s\n", s.Self.Gateway, s.Self.NotAfter.Format(time.TimeOnly))
			return nil
		})
	}
	d.result += fmt.Sprintf(" renewed %d/%d,", renewed, len(living))
	return err
}

func (d *demo) steal(ctx context.Context) error {
	meshlab.Section(d.out, "An attacker copies the state directory of gw-lagos, and runs it at home")
	stolen, err := d.World().Host("gw-lagos").Command(ctx, "tar", "-c", "state").Output()
	if err := errors.Join(err, d.Destroy(ctx, "gw-lagos"), d.World().Host("gw-attacker").WriteFile("state.tar", stolen, 0o600),
		d.Shell(ctx, "gw-attacker", "tar -xf state.tar"), d.Run(ctx, "gw-attacker")); err != nil {
		return err
	}
	err = d.awaitAttacker(ctx, true, "gw-kyoto", "gw-lima", "gw-oslo")
	fmt.Fprintln(d.out, "every gateway accepts the attacker as lagos")
	return err
}

// awaitAttacker waits until the gateways have the attacker as a peer with routes, or no longer do.
func (d *demo) awaitAttacker(ctx context.Context, in bool, gateways ...string) error {
	return meshlab.Await(ctx, func() error {
		for _, host := range gateways {
			s, err := d.Status(ctx, host)
			up := slices.ContainsFunc(s.Peers, func(p core.PeerStatus) bool {
				return p.State == core.PeerUp && p.Path.Addr() == d.World().Host("gw-attacker").Addr()
			})
			routes := routesToLagos(s)
			if err != nil || up != in || routes != in {
				return errors.Join(err, fmt.Errorf("%s has the attacker as a peer: %v, with routes: %v", host, up, routes))
			}
		}
		return nil
	})
}

func routesToLagos(s core.Status) bool {
	return slices.ContainsFunc(s.Routes, func(r core.RouteStatus) bool { return r.Site == "lagos" })
}

func (d *demo) lockOut(ctx context.Context) error {
	setUplink := func(l netlab.Link) error { return d.World().Host("gw-oslo").SetLink(ctx, "wan0", l, l) }
	if err := setUplink(netlab.Cut); err != nil {
		return err
	}
	began := time.Now()
	if err := d.show(ctx, "gw-kyoto", "remove gw-lagos --stolen --yes"); err != nil {
		return err
	}
	err := d.awaitAttacker(ctx, false, "gw-kyoto", "gw-lima")
	took := time.Since(began)
	time.Sleep(10 * time.Second) // until gossip has stopped retransmitting
	if s, _ := d.Status(ctx, "gw-oslo"); !routesToLagos(s) {
		return errors.New("oslo has dropped lagos though it is cut off")
	}
	began = time.Now()
	if err := errors.Join(err, setUplink(netlab.Link{})); err != nil {
		return err
	}
	err = d.awaitAttacker(ctx, false, "gw-oslo")
	fmt.Fprintf(d.out, "the attacker is locked out after %.1f s; at oslo, which was cut off, %.1f s after its uplink is back\n", took.Seconds(), time.Since(began).Seconds())
	d.result += fmt.Sprintf(" locked out after %.1f s,", took.Seconds())
	return err
}

func (d *demo) passOn(ctx context.Context) error {
	err := errors.Join(d.Shell(ctx, "gw-lima", "ip route add 10.0.3.0/24 dev lan0"), d.Shell(ctx, "lima", "ip address add 10.0.3.9/32 dev eth0"),
		d.show(ctx, "gw-kyoto", "grants add gw-lima 10.0.3.0/24"))
	if err != nil {
		return err
	}
	err = meshlab.Await(ctx, func() error {
		_, err := d.World().Host("oslo").Ping(ctx, netip.MustParseAddr("10.0.3.9"))
		return err
	})
	if err := errors.Join(err, d.Shell(ctx, "gw-lima", "ip route del 10.0.3.0/24 dev lan0"), d.show(ctx, "gw-kyoto", "events")); err != nil {
		return err
	}
	meshlab.Section(d.out, "What was the prefix of lagos has answered from lima; every host pings every other host (ms)")
	m, err := d.reach(ctx, "kyoto", "lima", "oslo")
	if err == nil {
		d.result += fmt.Sprintf(" pairs %d/%d,", m.Reached(), m.Total())
	}
	return err
}
