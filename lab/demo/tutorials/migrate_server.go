//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// serverMigration replaces an OpenVPN server whose clients keep running.
type serverMigration struct {
	*migration
	clients     map[string]*netlab.Process
	files       map[string][]byte // the configuration of each client
	connections map[string]int    // of each client, at the last check
	probes      []probe           // what must work now
}

func followServerMigration(ctx context.Context, r *reader, meshd string) error {
	commands, err := fetchOpenVPNs(ctx)
	if err != nil {
		return err
	}
	result := fmt.Sprintf("migrate-server: clients %d/%[1]d unchanged, flows %d/%[2]d as before, revoked refused 1/1,", len(vpnClients), len(serverFlows()))
	return runMigration(ctx, r, migratePage, serverCompany(), result, func(ctx context.Context, base *migration) error {
		m := &serverMigration{base, map[string]*netlab.Process{}, map[string][]byte{}, map[string]int{}, serverFlows()}
		if err := m.install(ctx, meshd, "hub", "north", "lima"); err != nil {
			return err
		}
		err := errors.Join(m.run(ctx, "hub", installServers), m.snapshot(ctx),
			m.serve(ctx), reflectSource(ctx, m.Host("lima"), ""), m.systemctl(ctx, true, "openvpn-server@server", "openvpn-server@tcp", "dnsmasq"))
		for _, c := range append(vpnClients, revokedClient) {
			if err == nil {
				err = m.startClient(ctx, c, commands[c.version])
			}
		}
		if err != nil {
			return err
		}
		return m.perform(ctx)
	})
}

func (m *serverMigration) perform(ctx context.Context) error {
	// The guide begins with a short way for another server, which make e2e-openvpn-alike follows.
	m.steps = slices.DeleteFunc(m.steps, func(s step) bool { return s.prompt == "vpn" })
	var cuts []int
	for _, text := range []string{"meshd openvpn --import", "meshRoutes", "revoke dora", "openvpn-client@"} {
		cuts = append(cuts, slices.IndexFunc(m.steps, func(s step) bool { return strings.Contains(s.command, text) }))
	}
	if cuts[0] < 0 || !slices.IsSorted(cuts) {
		return errors.New("the guide does not import, join, revoke and move a branch, in this order")
	}
	const lima = "192.168.40.1"
	overUDP := slices.DeleteFunc(slices.Clone(vpnClients), func(c vpnClient) bool { return c.tcp })
	overTCP := slices.DeleteFunc(slices.Clone(vpnClients), func(c vpnClient) bool { return !c.tcp })
	follow := func(steps []step) func(context.Context) error { return m.followIn(steps, m.anyShell) }
	return harness.Steps(ctx,
		m.check("with OpenVPN", vpnClients),
		follow(m.steps[:cuts[0]]),
		m.check("with meshd beside OpenVPN", overUDP, [3]string{"ben", lima, "10.8.0.8"}, [3]string{"lima", "192.168.20.5", lima}),
		m.resetLeaks,
		follow(m.steps[cuts[0]:cuts[1]]),
		m.check("with meshd", vpnClients),
		follow(m.steps[cuts[1]:cuts[2]]),
		m.check("with the routes of the mesh", overTCP, [3]string{"carl", lima, "10.8.1.6"}), // no file has this route
		m.countLeaks,
		m.kill(serverFlows()), m.check("after kill -9 and a start", vpnClients),
		m.countLeaks, m.checkUnchanged, m.checkACL, m.check("without the ACL", nil),
		follow(m.steps[cuts[2]:cuts[3]]), m.checkRevoked,
		follow(m.steps[cuts[3]:]), m.check("with north as a gateway", nil),
		m.countLeaks,
		func(ctx context.Context) error { return m.systemctl(ctx, false, "meshd") },
		func(ctx context.Context) error { return m.run(ctx, "hub", "meshd cleanup") },
		m.findLeftovers)
}

// anyShell also runs commands on the hosts that become gateways.
func (m *serverMigration) anyShell(ctx context.Context, host, script string) (_ *netlab.Cmd, err error) {
	switch {
	case host != "north" && host != "lima":
		return m.hubShell(ctx, host, script)
	case script == "systemctl enable --now meshd":
		_, err = m.start(ctx, host, services["meshd"])
	case script == "systemctl disable --now openvpn-client@hub":
		err = m.clients[host].Stop(ctx)
	case strings.HasPrefix(script, "systemctl"):
		err = fmt.Errorf("%s has no such unit", host)
	default:
		return m.shell(ctx, host, script), nil
	}
	return m.shell(ctx, host, "true"), err
}

func (m *serverMigration) timesConnected(name string) int {
	return strings.Count(m.clients[name].Log(), "Initialization Sequence Completed")
}

// check waits until some clients have connected again, and then for all flows, including some new flows.
func (m *serverMigration) check(when string, reconnecting []vpnClient, added ...[3]string) func(context.Context) error {
	return func(ctx context.Context) error {
		for _, c := range reconnecting {
			if !eventually(ctx, func() bool { return m.timesConnected(c.name) > m.connections[c.name] }) {
				return fmt.Errorf("%s, %s has not connected:\n%s", when, c.name, m.clients[c.name].Log())
			}
		}
		m.probes = append(m.probes, flowProbes(added)...)
		err := m.await(ctx, m.reader.out, when, m.probes)
		for name := range m.clients {
			m.connections[name] = m.timesConnected(name)
		}
		return err
	}
}

func eventually(ctx context.Context, condition func() bool) bool {
	for end := time.Now().Add(testwait.Deadline); !condition(); {
		if time.Now().After(end) || sleep.For(ctx, 200*time.Millisecond) != nil {
			return false
		}
	}
	return true
}

func (m *serverMigration) checkUnchanged(context.Context) error {
	for _, c := range vpnClients {
		if file, err := m.Host(c.name).ReadFile("hub.conf"); err != nil || !bytes.Equal(file, m.files[c.name]) {
			return errors.Join(fmt.Errorf("the file of %s has changed", c.name), err)
		}
	}
	return nil
}

// checkACL denies two clients by their certificates, at the hub and at another site.
func (m *serverMigration) checkACL(ctx context.Context) error {
	if err := m.run(ctx, "hub", `printf 'deny from cert:hq/ben to any\ndeny from any to cert:hq/south\n' >acl; meshd policy set acl --yes`); err != nil {
		return err
	}
	denied := flowProbes([][3]string{{"ben", "192.168.40.1", "10.8.0.8"}, {"ben", "192.168.10.5", "192.168.10.2"}, {"north-pc", "192.168.30.5", "192.168.20.5"}})
	if !eventually(ctx, func() bool {
		failed, _ := m.try(ctx, denied)
		return len(failed) == len(denied)
	}) {
		return errors.New("the ACL does not deny a client by its certificate")
	}
	allowed := flowProbes([][3]string{{"anna", "192.168.40.1", "10.8.0.7"}, {"anna", "192.168.20.5", "10.8.0.7"}})
	return errors.Join(m.await(ctx, m.reader.out, "with an ACL, for other clients", allowed), m.run(ctx, "hub", "meshd policy clear --yes"))
}

// checkRevoked checks that meshd refuses eve, and has ended the session of dora.
func (m *serverMigration) checkRevoked(ctx context.Context) error {
	for _, name := range []string{revokedClient.name, "dora"} {
		if !eventually(ctx, func() bool { return strings.Contains(m.units["meshd"].Log(), "CN="+name+`\" is revoked`) }) {
			return fmt.Errorf("meshd has not logged that %s is revoked", name)
		}
	}
	probes := flowProbes([][3]string{{"dora", "10.8.0.1", "10.8.0.9"}})
	if failed, _ := m.try(ctx, probes); len(failed) < len(probes) || m.timesConnected(revokedClient.name) > 0 {
		return errors.New("a revoked client has access")
	}
	m.probes = slices.DeleteFunc(m.probes, func(p probe) bool { return p.from == "dora" })
	return nil
}
