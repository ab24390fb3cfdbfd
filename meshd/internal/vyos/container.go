package vyos

import (
	"fmt"
	"strings"
)

// containerDir has the configuration and the state of meshd on a router. An upgrade of VyOS keeps only /config.
const containerDir = "/config/meshd"

// ContainerCommands returns the commands that run a release of meshd in the container service of VyOS 1.4 and 1.5.
// The nodes are those of interface-definitions/container.xml.in in vyos-1x.
func ContainerCommands(release string) string {
	image := "localhost/meshd:" + strings.ReplaceAll(release, "+", "_")
	archive := "meshd_" + release + "_linux_amd64.oci.tar"
	p := new(printer)
	p.note("meshd %s in the container service of VyOS 1.4 or 1.5. First copy %s to /tmp on the router.", release, archive)
	p.heading(
		"1. In operational mode, one command at a time. The last command asks for the ticket; step 2 replaces its advice on how to start.")
	fmt.Fprintf(&p.out, "sudo podman load -i /tmp/%s\n", archive)
	fmt.Fprintf(&p.out, "sudo install -d -m 700 %[1]s/etc %[1]s/state\n", containerDir)
	fmt.Fprintf(&p.out, "sudo podman run --rm -it --net host -v %[1]s/etc:/etc/meshd -v %[1]s/state:/var/lib/meshd %s join -\n",
		containerDir, image)

	const base = "container name meshd "
	mount := func(node, source, destination string) {
		p.set(base+node+" source", source)
		p.set(base+node+" destination", destination)
	}
	p.heading("2. In configuration mode (configure); then: compare, commit-confirm 10, confirm, save.")
	p.set(base+"image", image)
	p.set(base+"allow-host-networks", "")
	p.set(base+"capability", "net-admin")
	p.set(base+"capability", "net-raw")
	mount("device tun", "/dev/net/tun", "/dev/net/tun")
	mount("volume etc", containerDir+"/etc", "/etc/meshd")
	mount("volume state", containerDir+"/state", "/var/lib/meshd")

	// src/conf_mode/system_conntrack.py also counts the rules of a chain that no rule jumps to.
	p.heading("The ACL, NAT and exits need conntrack, which a rule with a state turns on for the whole router. These chains filter nothing.")
	for _, family := range []string{"ipv4", "ipv6"} {
		rule := "firewall " + family + " name MESHD-CONNTRACK rule 1 "
		p.set(rule+"action", "return")
		p.set(rule+"state", "established")
	}
	p.heading("If the router has a firewall, accept UDP port 17946, and allow forwarding between pm0 and the LAN.")
	p.note("3. Verify: sudo podman exec meshd meshd status")
	return p.out.String()
}
