package command

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// changedDefaults returns the steps of the changelog that apply to a running gateway of release 0.6.0 with the ACL p and the
// next configuration c. These steps depend on what only the operator knows, such as a firewall in front of the host.
func changedDefaults(s ctl.Status, p core.Policy, c *conf.Config) (steps []string) {
	add := func(applies bool, step string) {
		if applies {
			steps = append(steps, step)
		}
	}
	hasTUN := c.Device == core.DeviceTUN
	add(hasTUN, "a stop now leaves the prefixes of other sites unreachable, also after a reboot; to leave the mesh, run meshd cleanup")
	add(hasTUN, "each uplink without an interface group joins group 28789, for routing rules of priority 32765; "+
		`change firewall rules that match an uplink by the group "default"`)
	add(hasTUN, "a ruleset that you save as JSON while meshd runs loads only after meshd's next restart; save it as text")
	add(hasTUN, "a released prefix now stays unreachable for a minute, and a private prefix for 31 days after its import has ended")
	add(hasTUN && c.Routing.Distance == 0, "the routes of the mesh get the distance 125 in FRR, and another metric, so a static or "+
		`OSPF route for the same prefix wins; remove such a route, or set "routing: {distance: 1}"`)
	add(hasTUN && !c.DNS.Auto && !c.DNS.Explicit,
		`the gateway will answer DNS queries on its LAN addresses, unless another server does; "dns: {listen: off}" prevents that`)

	hasOwnWireGuard := c.Device != core.DeviceNone && s.Self.Datapath != core.DatapathKernel && c.Datapath != core.DatapathWireGuardGo
	add(hasOwnWireGuard && c.Cipher == core.CipherAuto, "gateways whose CPUs have AES instructions will use AES-256-GCM; "+
		`set "cipher: chacha20-poly1305" if you need plain WireGuard, or if a firewall recognises it and drops unknown message types`)
	add(s.Self.Cipher == "ssse3", `ChaCha20-Poly1305 will be slower on this CPU; if that limits the throughput, set "datapath: kernel"`)
	add(!c.Relaying.Off && !s.Self.Leaf, `a gateway that others can reach will relay for its own organisation; "relay: off" prevents that`)
	add(!s.Self.Issuer, `a host with a public address no longer reaches a private address of an issuer by its default route; `+
		`if this host needs that, add the address to "seeds"`)
	add(s.Self.Issuer && c.CertificateLifetime == 0,
		`new certificates last 13 months; run meshd remove for each gateway that you have given up, or set "certificateLifetime"`)
	isDown := func(peer core.PeerStatus) bool {
		isSilent := peer.State == core.PeerUnreachable || peer.State == core.PeerKnown
		return isSilent && peer.Organisation == s.Self.Organisation
	}
	add(slices.ContainsFunc(s.Peers, isDown),
		"meshd health will fail while a gateway of this organisation is down; remove those that are gone, and let keepalived use --prefix")

	add(hasRule(p.Text, "deny"), "deny rules for all prefixes of a gateway now cover its overlay address too; "+
		"to keep that address open, put an allow rule for the site first")
	add(s.Self.OffersExit && hasRule(p.Text, "test"),
		`a "test allow" line for the public address of this exit now needs an allow rule for exactly that address`)
	namesCertificate := func(rule string) bool { return strings.Contains(rule, "from cert:") }
	add(slices.ContainsFunc(c.ACL, namesCertificate),
		`a local "allow from cert:" rule now admits only the clients of this gateway; move the other rules into the signed ACL`)
	isVersion27 := func(o conf.OpenVPN) bool { return servesFile(o) && o.Server.Source.Version >= serverconf.V27 }
	add(slices.ContainsFunc(c.OpenVPN, isVersion27),
		`a server.conf with "version: 2.7" pushes aead-epoch to clients of OpenVPN 2.7; restart those that run with "user nobody"`)
	return steps
}

func servesFile(o conf.OpenVPN) bool { return o.InPlace() && !o.Server.Source.Tunnel }

// checkCertificateRules returns an error if a local rule exempts an OpenVPN client of another site from a later deny rule.
// After the upgrade, such a rule matches no connection.
func checkCertificateRules(site string, c *conf.Config) error {
	if rule := core.ExemptionOfRemoteClient(site, c.ACL); rule != "" {
		return fmt.Errorf("the local rule %q will admit only clients of this gateway; "+
			"move it into the signed ACL, together with the deny rules after it", rule)
	}
	return nil
}

// checkServerRules returns an error if a deny rule may begin to apply to the clients of a server.conf.
func checkServerRules(p core.Policy, c *conf.Config) error {
	rules := strings.Join(append([]string{p.Text}, c.ACL...), "\n")
	if !slices.ContainsFunc(c.OpenVPN, servesFile) || !hasRule(rules, "deny") {
		return nil
	}
	return errors.New("every deny rule will apply to the clients of a server.conf, also within this site and before the host's NAT; " +
		"a client with an iroute also meets the deny rules for other sites and for its networks; " +
		"put allow rules for their subnet before those rules, and then restart meshd yourself")
}
