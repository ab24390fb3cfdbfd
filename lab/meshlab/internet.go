package meshlab

import (
	"context"
	_ "embed" // for Keepalived
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Internet is a laboratory of sites that are connected as real ones are.
type Internet struct {
	founded string // what meshd init said
	*Lab
	Sites []Site
}

// Keepalived is the configuration that docs/keepalived.md shows.
//
//go:embed keepalived.conf
var Keepalived string

// StartInternet builds the world, without any gateway.
func StartInternet(ctx context.Context, meshd string, sites ...Site) (*Internet, error) {
	lab, err := Start(ctx, topologyOf(sites), meshd)
	if err != nil {
		return nil, err
	}
	w := &Internet{Lab: lab, Sites: sites}
	for i, s := range sites {
		switch {
		case s.NAT64:
			err = w.translate(ctx, s, i+1)
		case s.Backup:
			err = w.Shell(ctx, s.Gateways()[0], fmt.Sprintf("ip route add default via 192.168.%d.1 metric 2000", i+1+second))
		}
		for _, host := range s.Gateways() {
			if s.Config != "" {
				err = errors.Join(err, w.world.Host(host).WriteFile("meshd.yaml", []byte(s.Config), 0o644))
			}
		}
		if err != nil {
			return nil, errors.Join(err, w.Close())
		}
	}
	return w, nil
}

// Shell runs commands on a host, up to the first that fails.
func (l *Lab) Shell(ctx context.Context, host, commands string) error {
	_, err := l.world.Host(host).Run(ctx, "sh", "-ec", commands)
	return err
}

// translate starts the NAT64 of a site. Its prefix stands where a resolver with DNS64 would
// say it (RFC 7050).
func (w *Internet) translate(ctx context.Context, s Site, n int) error {
	return errors.Join(
		w.Shell(ctx, s.Name+"-nat0", fmt.Sprintf(`printf 'tun-device nat64\nipv4-addr 192.168.255.1\nprefix 2001:db8:64::/96\nmap 192.168.255.2 2001:db8:%d::2\n' >tayga.conf
			tayga -c "$PWD/tayga.conf" --mktun; ip link set nat64 up
			ip route add 192.168.255.0/24 dev nat64; ip route add 2001:db8:64::/96 dev nat64
			tayga -c "$PWD/tayga.conf" -d >/dev/null 2>&1 &`, n)),
		w.Shell(ctx, s.Gateways()[0], "echo 2001:db8:64::192.0.0.170 ipv4only.arpa >hosts; mount --bind hosts /etc/hosts"))
}

// Found founds the mesh at the first site, starts its gateway, and has all others join.
func (w *Internet) Found(ctx context.Context) error {
	founder := w.Sites[0].Gateways()[0]
	for i, s := range w.Sites {
		for _, host := range s.Gateways() {
			g := Gateway{Host: host, Site: s.Name, Prefixes: []netip.Prefix{prefixf("10.0.%d.0/24", i+1)}}
			if s.Laptop {
				g.Prefixes[0] = prefixf("10.99.0.%d/32", i+1)
			}
			var err error
			if host != founder {
				err = w.enrol(ctx, founder, g, "--gateway", host, fmt.Sprintf("--relay=%v", s.Relays))
			} else if w.founded, err = w.Init(ctx, "acme", g); err == nil {
				err = w.Run(ctx, host, s.args()...)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (s Site) args() []string {
	if s.Config != "" {
		s.Args = slices.Concat(s.Args, []string{"--config", "meshd.yaml"})
	}
	if s.Relays {
		return slices.Concat(s.Args, []string{"--relay-tls", "443"})
	}
	return s.Args
}

// RunAll starts the gateways that have joined, all at once.
func (w *Internet) RunAll(ctx context.Context) error {
	var g errgroup.Group
	for i, s := range w.Sites {
		for _, host := range s.Gateways() {
			if w.Process(host) != nil {
				continue
			}
			g.Go(func() error {
				if err := w.Run(ctx, host, s.args()...); err != nil || !s.Pair {
					return err
				}
				_, err := w.StartKeepalived(ctx, host, i+1)
				return err
			})
		}
	}
	return g.Wait()
}

// StartKeepalived starts keepalived for the virtual address 10.0.n.1 on lan0. It mounts meshd below /run, because
// keepalived runs no program below a directory that everybody may write to.
func (l *Lab) StartKeepalived(ctx context.Context, host string, n int) (*netlab.Process, error) {
	conf := strings.NewReplacer("192.168.2.", fmt.Sprintf("10.0.%d.", n), "eth1", "lan0", "/usr/bin", "/run/bin").Replace(Keepalived)
	// On a busy machine, starting the check can take longer than its timeout. The check has a limit of its own for meshd.
	conf = strings.Replace(conf, "timeout 1", "timeout 60", 1)
	h := l.world.Host(host)
	if err := h.WriteFile("/run/keepalived.conf", []byte(conf), 0o644); err != nil {
		return nil, err
	}
	if _, err := h.Run(ctx, "sh", "-ec", `chmod 755 /run; mkdir /run/bin; touch /run/bin/meshd; mount --bind "$0" /run/bin/meshd`, l.meshd); err != nil {
		return nil, err
	}
	p, err := h.Start(context.WithoutCancel(ctx), "keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp", "--use-file", "/run/keepalived.conf")
	if err != nil {
		return nil, err
	}
	return p, p.WaitLog(ctx, "Entering")
}

// Connect makes the mesh, and waits until all hosts reach each other.
func (w *Internet) Connect(ctx context.Context) error {
	if err := w.Found(ctx); err != nil {
		return err
	}
	if err := w.RunAll(ctx); err != nil {
		return err
	}
	_, _, err := w.WaitFull(ctx, netlab.PingOptions{}, nil)
	return err
}

// Peer returns the status that the gateway of site from reports for the gateway of site to.
func (w *Internet) Peer(ctx context.Context, from, to string) (core.PeerStatus, error) {
	s, err := w.Status(ctx, "gw-"+from)
	if err != nil {
		return core.PeerStatus{}, err
	}
	for _, p := range s.Peers {
		if p.Gateway == "gw-"+to {
			return p, nil
		}
	}
	return core.PeerStatus{}, fmt.Errorf("gw-%s does not know gw-%s", from, to)
}

// ActiveGateway waits until one and the same gateway of a pair is sent its prefix by the first site,
// knows that, and alone has the router's address.
func (w *Internet) ActiveGateway(ctx context.Context, site string) (host string, err error) {
	i := slices.IndexFunc(w.Sites, func(s Site) bool { return s.Name == site })
	lan := prefixf("10.0.%d.0/24", i+1)
	err = Await(ctx, func() error {
		s, err := w.Status(ctx, w.Sites[0].Gateways()[0])
		at := slices.IndexFunc(s.Routes, func(r core.RouteStatus) bool { return r.Prefix == lan && len(r.Standby) > 0 })
		if at < 0 {
			return errors.Join(err, fmt.Errorf("%v has no standby gateway", lan))
		}
		host = s.Routes[at].Gateway
		has := fmt.Sprintf("ip -o address show to %v | grep -q .", lan.Addr().Next())
		_, err = w.Meshd(ctx, host, "health", "--prefix", lan.String())
		return errors.Join(err, w.Shell(ctx, host, has), w.Shell(ctx, s.Routes[at].Standby[0], "! "+has))
	})
	return host, err
}

// Logs are the last log lines of all gateways, for an error.
func (l *Lab) Logs() error {
	var errs []error
	for _, h := range l.world.Topology().Hosts {
		errs = append(errs, LogEnd(h.Name, l.Process(h.Name)))
	}
	return errors.Join(errs...)
}

// Await polls until check returns nil, or returns the last error when ctx ends. Tests use package testwait.
func Await(ctx context.Context, check func() error) error {
	var last error
	for {
		err := check()
		switch {
		case err == nil:
			return nil
		case ctx.Err() == nil, last == nil:
			last = err
		}
		if err := sleep.For(ctx, 250*time.Millisecond); err != nil {
			return fmt.Errorf("%w: %w", last, err)
		}
	}
}
