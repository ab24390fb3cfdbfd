package command

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// meshd can take the place of an OpenVPN server, and then reads that server's server.conf (conf.OpenVPN.InPlace).
// The clients keep the routes that server.conf pushes, which means sends to a client for its routing table.
// With "meshRoutes: true", the server joins the mesh: it announces its prefixes, and pushes the routes of the mesh too.
// That restarts each client that gets a new route, so meshd check and meshd reload describe the effects.

// cannotConnect begins the warning about a certificate that stops all traffic.
const cannotConnect = "peers cannot connect, because "

// certificateWarnings returns the problems with the certificates of an OpenVPN entry that keep peers from connecting,
// now or soon.
func certificateWarnings(o *conf.OpenVPN) []string {
	// Only a server has CRLs.
	health := o.CheckCertificates(nil, time.Now())
	if o.Server != nil {
		crls, _ := o.ReadCRLs() // the caller has checked the file
		health = o.CheckCertificates(crls, time.Now())
	}
	if health.Fault != "" {
		return append([]string{cannotConnect + health.Fault}, health.Warnings...)
	}
	return health.Warnings
}

// meshRouteChanges describes what a reload of c changes for OpenVPN clients. It covers each server that reads a server.conf,
// and whose setting meshRoutes differs from that of the running gateway. It returns nil if no gateway runs.
func meshRouteChanges(ctx context.Context, client *ctl.Client, c *conf.Config) (lines []string) {
	if !slices.ContainsFunc(c.OpenVPN, func(o conf.OpenVPN) bool { return o.InPlace() }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	s, err := client.Status(ctx)
	if err != nil {
		return nil
	}
	routes, err := ctl.GetRoutes.Do(ctx, client, ctl.None{})
	if err != nil {
		return nil
	}
	known := slices.Concat(routes.Known, configuredPeers(c)) // the prefixes of the mesh, and those of the attachments in c
	for _, o := range c.OpenVPN {
		wasJoined := slices.ContainsFunc(s.Attachments, func(a attach.Status) bool { return a.Name == o.Name && a.MeshRoutes })
		switch {
		case !o.InPlace() || o.Server.File == nil: // there is no server.conf, or it was not read
		case o.JoinsMesh() == wasJoined: // the setting does not change
		case wasJoined: // the server leaves the mesh
			lines = append(lines, fmt.Sprintf("OpenVPN server %s no longer pushes the routes of the mesh, and announces %s; "+
				"clients keep their routes until they reconnect", o.Name, prefixesOrNothing(o.Prefixes)))
		default: // the server joins the mesh
			lines = append(lines, joinEffects(&o, o.MeshRoutes(known), s.Attachments)...)
			lines = append(lines, forwardingEffects(os.DirFS("/"), &o, s.Attachments)...)
		}
	}
	return lines
}

// joinEffects describes what happens when the server o begins to push the routes of the mesh: what the server announces,
// and which connected clients restart because they get a new route.
func joinEffects(o *conf.OpenVPN, routes []netip.Prefix, attachments []attach.Status) []string {
	var restarting []string
	for _, a := range attachments {
		// The status lists each connected client as an attachment with the name SERVER/CLIENT.
		name, isClient := strings.CutPrefix(a.Name, o.Name+"/")
		if !isClient {
			continue
		}
		name = strings.TrimSuffix(name, "/"+a.Prefixes[0].Addr().String()) // with duplicate-cn, the name ends in the address
		config, _ := o.Server.File.Client(name)                            // after an error, the client counts as lacking every route
		if slices.ContainsFunc(routes, func(route netip.Prefix) bool { return lacksRoute(config, a.Prefixes, route) }) {
			restarting = append(restarting, name)
		}
	}
	restarts := "no connected client restarts, because none lacks one of these routes"
	if len(restarting) > 0 {
		restarts = "these clients restart for the new routes: " + textfmt.Enumerate(restarting, "and")
	}
	return []string{
		fmt.Sprintf("OpenVPN server %s joins the mesh: it announces %s, and pushes routes for %s",
			o.Name, joinPrefixes(o.Prefixes), prefixesOrNothing(routes)),
		restarts + `; a client with "user nobody" exits when its routes change, and must be started again`,
	}
}

// forwardingEffects returns a line for each address family whose forwarding is off, and that the gateway turns on when the
// server o joins the mesh. root is the root of the host's file system.
func forwardingEffects(root fs.FS, o *conf.OpenVPN, attachments []attach.Status) (lines []string) {
	at := slices.IndexFunc(attachments, func(a attach.Status) bool { return a.Name == o.Name })
	if at < 0 {
		return nil
	}
	link := attachments[at].Interface
	for _, family := range []struct {
		name, setting string
		is6           bool
	}{{"IPv4", "ipv4/conf/" + link + "/forwarding", false}, {"IPv6", "ipv6/conf/all/forwarding", true}} {
		value, _ := fs.ReadFile(root, "proc/sys/net/"+family.setting) // an unreadable setting gives no line
		announced := slices.ContainsFunc(o.Prefixes, func(p netip.Prefix) bool { return p.Addr().Is6() == family.is6 })
		if announced && strings.TrimSpace(string(value)) == "0" {
			lines = append(lines, fmt.Sprintf("the gateway turns on %s forwarding for %s, which is off now; "+
				"the clients and the announced LANs of this host then reach each other too", family.name, link))
		}
	}
	return lines
}

// checkServerGrants returns an error if a server or a tunnel in place would announce a prefix that is not granted.
// The running gateway would refuse to reload such a file.
func checkServerGrants(ctx context.Context, client *ctl.Client, file string, c *conf.Config) error {
	if !slices.ContainsFunc(c.OpenVPN, func(o conf.OpenVPN) bool { return o.Original() != nil }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var faults conf.Faults
	if s, err := client.Status(ctx); err == nil { // without a gateway, the grants are unknown
		faults = ungrantedServers(file, c, s.Self)
	}
	if faults == nil {
		return nil
	}
	return faults
}

func ungrantedServers(file string, c *conf.Config, self core.SelfStatus) (faults conf.Faults) {
	for _, o := range c.OpenVPN {
		for _, p := range o.Prefixes {
			if o.Original() != nil && !conf.Covers(self.Granted, p) {
				kind := "server"
				if o.End != nil {
					kind = "tunnel"
				}
				problem := fmt.Sprintf("OpenVPN %s %s would announce %v, which is not granted to this gateway; "+
					"on an issuer: meshd grants add %s %[3]v", kind, o.Name, p, self.Gateway)
				faults = append(faults, conf.Fault{File: file, Problem: problem})
			}
		}
	}
	return faults
}

// lacksRoute reports whether route would be new to a client. own are the client's addresses and prefixes. The client gets
// no new route if it has no address in that family, if push-remove withholds the route, or if it has a covering route.
func lacksRoute(config openvpn.ClientConfig, own []netip.Prefix, route netip.Prefix) bool {
	covered := slices.Clone(own)
	for _, option := range config.Push {
		covered = append(covered, openvpn.RoutesOf(option)...)
	}
	option := "route " + route.Addr().String()
	if route.Addr().Is6() {
		option = "route-ipv6 " + route.String()
	}
	hasFamily := slices.ContainsFunc(own, func(p netip.Prefix) bool { return p.Addr().Is6() == route.Addr().Is6() })
	// A push-remove option gives the start of the options to withhold. For IPv4, option lacks the netmask, so that start
	// may also be longer than option.
	withheld := slices.ContainsFunc(config.PushRemove, func(start string) bool {
		return strings.HasPrefix(option, start) || strings.HasPrefix(start, option+" ")
	})
	return hasFamily && !withheld && !conf.Covers(covered, route)
}

func prefixesOrNothing(prefixes []netip.Prefix) string {
	if len(prefixes) == 0 {
		return "nothing"
	}
	return joinPrefixes(prefixes)
}

// checkOpenVPN returns what meshd check says about a valid configuration. The error names the entries to which no peer can
// connect.
func checkOpenVPN(ctx context.Context, client *ctl.Client, c *conf.Config) (warnings []string, err error) {
	for _, o := range c.OpenVPN {
		for _, warning := range certificateWarnings(&o) {
			line := fmt.Sprintf("openvpn %s: %s", o.Name, warning)
			if strings.HasPrefix(warning, cannotConnect) {
				err = errors.Join(err, errors.New(line))
			} else {
				warnings = append(warnings, line)
			}
		}
	}
	return append(warnings, meshRouteChanges(ctx, client, c)...), err
}
