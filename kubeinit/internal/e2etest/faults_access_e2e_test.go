//go:build e2ekube

package e2etest

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// knownHosts injects by editing the operator's known_hosts.
func (i injection) knownHosts(change func(lines []string) []string) injection {
	var before []byte
	return i.by(func(c *cluster) {
		c.t.Helper()
		o := c.world.Operator()
		var err error
		if before, err = o.Net().ReadFile(o.KnownHostsFile()); err != nil {
			c.t.Fatal(err)
		}
		text := strings.Join(change(strings.Split(strings.TrimSpace(string(before)), "\n")), "\n") + "\n"
		if err := o.Net().WriteFile(o.KnownHostsFile(), []byte(text), 0o644); err != nil {
			c.t.Fatal(err)
		}
	}, func(c *cluster) {
		c.t.Helper()
		o := c.world.Operator()
		if err := o.Net().WriteFile(o.KnownHostsFile(), before, 0o644); err != nil {
			c.t.Fatal(err)
		}
	})
}

// accessFaults are failures of SSH access and of gateways.
func accessFaults() []injection {
	const ops = `useradd --create-home ops; mkdir /home/ops/.ssh; cp /root/.ssh/authorized_keys /home/ops/.ssh; chown -R ops /home/ops/.ssh
printf '#!/bin/sh\necho "sudo: a password is required" >&2\nexit 1\n' > /usr/local/bin/sudo; chmod 755 /usr/local/bin/sudo`
	return []injection{
		injection{name: "host key unknown", batch: "keys", how: "node01 is not in the operator's known_hosts", fixed: true, want: []expected{{
			id: "host-key-unknown", hosts: "node01", text: "and no key of 192.168.20.101 is known", fix: "ssh-keyscan -p 22 192.168.20.101 >> ",
		}}}.knownHosts(func(lines []string) []string {
			return slices.DeleteFunc(lines, func(l string) bool { return strings.HasPrefix(l, "node01,") })
		}),
		injection{name: "host key changed", batch: "keys", how: "known_hosts has node02's key for node03", fixed: true, want: []expected{{
			id: "host-key-changed", hosts: "node03", text: "has another one for 192.168.30.101", fix: "ssh-keygen -f ",
		}}}.knownHosts(func(lines []string) []string {
			at := func(name string) int {
				return slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(l, name+",") })
			}
			_, key, _ := strings.Cut(lines[at("node02")], " ")
			lines[at("node03")] = "node03,192.168.30.101 " + key
			return lines
		}),
		injection{name: "login refused", batch: "access", how: "authorized_keys is taken away from node02", want: []expected{{
			id: "host-login", hosts: "node02", text: "node02 refuses the SSH login: user root at 192.168.20.102:22 accepts none of the SSH keys", fix: "ssh-copy-id root@192.168.20.102",
		}}}.script("node02", "mv /root/.ssh/authorized_keys /root", "mv /root/authorized_keys /root/.ssh"),
		injection{name: "sudo refused", batch: "access", how: "node03 is reached as a user of whom sudo wants a password", replace: []string{"nodeIP: 192.168.30.101, roles: [worker]", "nodeIP: 192.168.30.101, roles: [worker], ssh: {user: ops, sudo: true}"}, want: []expected{{
			id: "host-sudo", hosts: "node03", text: "node03 does not let the SSH user become root: sudo asks user ops for a password", fix: "/etc/sudoers.d/kubeinit",
		}}}.script("node03", ops, "userdel --remove ops 2>/dev/null; rm /usr/local/bin/sudo"),
		injection{name: "long packets from a host vanish", batch: "silence", how: "longer packets than 1300 bytes that leave node03 vanish", want: []expected{{
			id: "host-stalled", hosts: "node03", text: "node03 is not usable over SSH: the SSH key exchange stalls", fix: "ping -M do -s 1372 192.168.30.101",
		}}}.link("node03", netlab.Link{MTU: 1300}, netlab.Link{}),
		injection{name: "long packets to a host vanish", how: "longer packets than 1300 bytes to node03 vanish", want: []expected{{
			id: "host-stalled", hosts: "node03", text: "node03 is not usable over SSH: the SSH key exchange stalls", fix: "ping -M do -s 1372 192.168.30.101",
		}}}.link("node03", netlab.Link{}, netlab.Link{MTU: 1300}),
		injection{name: "host without power", batch: "silence", how: "node02 loses its power", want: []expected{{
			id: "host-unreachable", hosts: "node02", text: "node02 is not usable over SSH", fix: "ssh root@192.168.20.102 true",
		}}}.by(func(c *cluster) {
			c.t.Helper()
			c.powerOff("node02")
		}, func(c *cluster) {
			c.t.Helper()
			c.powerOn("node02")
		}),
		injection{name: "meshd stopped on the gateway of a site", how: "meshd of gw30 ends", want: []expected{{
			id: "site-unreachable", hosts: "gw30 node03", text: "no host of site site30 answers (gw30 and node03), and in the mesh it is unreachable from gw10 and gw20: connect to 192.168.30.1:22: no answer in 15s", fix: "on gw10: meshd ping gw-30",
		}}}.by(stopMesh("gw30"), startMesh("gw30")),
		injection{name: "meshd stopped on the operator's gateway", how: "meshd of gw10 ends, through which the operator reaches the other sites", want: []expected{
			{id: "mesh-down", hosts: "gw10", text: "gw10 is the gateway of site site10, and meshd does not run there", fix: "on gw10: systemctl start meshd && meshd status"},
			{id: "site-unreachable", hosts: "gw20 node01 node02", text: "no host of site site20 answers", fix: "site20"},
			{id: "site-unreachable", hosts: "gw30 node03", text: "no host of site site30 answers", fix: "site30"},
		}}.by(stopMesh("gw10"), startMesh("gw10")),
	}
}

// awaitPeer waits until a gateway reports a peer as up, or as not up.
func (c *cluster) awaitPeer(gateway, peer string, up bool) {
	c.t.Helper()
	c.await(testwait.Deadline, fmt.Sprintf("%s reports %s with up=%t", gateway, peer, up), func() (string, bool) {
		out, err := c.world.Host(gateway).Exec(c.t.Context(), "meshd", "status", "--json")
		var status struct {
			Peers []struct{ Gateway, State string }
		}
		if err == nil {
			err = json.Unmarshal([]byte(out), &status)
		}
		for _, p := range status.Peers {
			if err == nil && p.Gateway == peer && (p.State == "up") == up {
				return out, true
			}
		}
		return fmt.Sprintf("%s, %v", out, err), false
	})
}

func stopMesh(gateway string) func(*cluster) {
	return func(c *cluster) {
		c.t.Helper()
		c.on(gateway, "kill $(pidof meshd); while pidof meshd; do sleep 0.1; done >/dev/null")
		for _, other := range []string{"gw10", "gw20", "gw30"} {
			if other != gateway {
				c.awaitPeer(other, strings.Replace(gateway, "gw", "gw-", 1), false)
			}
		}
	}
}

func startMesh(gateway string) func(*cluster) {
	return func(c *cluster) {
		c.t.Helper()
		if _, err := c.world.Host(gateway).Start(context.WithoutCancel(c.t.Context()), "meshd", "run"); err != nil {
			c.t.Fatal(err)
		}
		c.awaitConnectivity()
	}
}

// awaitConnectivity waits until all hosts reach each other.
func (c *cluster) awaitConnectivity() {
	c.t.Helper()
	names := []string{"operator"}
	for _, h := range c.world.Hosts() {
		names = append(names, h.Name())
	}
	c.await(testwait.Deadline, "all hosts reach each other", func() (string, bool) {
		m, err := c.world.Net().PingAll(c.t.Context(), netlab.PingOptions{Hosts: names, Timeout: time.Second})
		if err != nil {
			c.t.Fatal(err)
		}
		return fmt.Sprint(m), m.Reached() == m.Total()
	})
}
