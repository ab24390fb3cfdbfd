package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// User describes the person who runs kubeinit.
type User struct {
	Home        string    // home directory
	AgentSocket string    // empty: no agent
	Builtin     bool      // use the built-in client even if there is an ssh in PATH
	Prompter    *Prompter // nil: the user cannot be asked
}

// UserOf derives the User from the environment and the streams of the process. With a terminal as standard input,
// kubeinit and ssh can both prompt. With only a program in SSH_ASKPASS, only ssh can prompt.
func UserOf(std cli.Std) User {
	var u User
	for _, e := range std.Env {
		switch key, value, _ := strings.Cut(e, "="); key {
		case "HOME":
			u.Home = value
		case "SSH_AUTH_SOCK":
			u.AgentSocket = value
		case "KUBEINIT_SSH":
			u.Builtin = value == "builtin"
		case "SSH_ASKPASS":
			if value != "" {
				u.Prompter = NewPrompter(std.Err, nil)
			}
		}
	}
	if in, ok := std.In.(*os.File); ok && cli.IsTerminal(in) {
		u.Prompter = NewPrompter(std.Err, func(ctx context.Context) (string, error) { return readPassword(ctx, in) })
	}
	return u
}

// ClusterAddresses are the names and addresses that hosts must reach without an HTTP proxy.
func ClusterAddresses(inv *inventory.Inventory) []string {
	c := &inv.Cluster
	all := []string{c.EndpointName(), ".svc", "." + c.DNSDomain}
	for _, p := range []netip.Prefix{c.PodSupernet, c.ServiceSubnet, c.SecondPods, c.SecondServices} {
		if p.IsValid() {
			all = append(all, p.String())
		}
	}
	for _, h := range slices.Concat(inv.With(inventory.ControlPlane), inv.With(inventory.LoadBalancer)) {
		all = append(all, h.NodeIP.String())
	}
	return all
}

// FromInventory returns all hosts of a valid inventory, by name. It opens no connection. Hosts with the same jump host
// share one connection to that jump host. closeAll closes all hosts and jump hosts.
func FromInventory(inv *inventory.Inventory, u User) (hosts map[string]Host, closeAll func() error, err error) {
	f := &sshBuilder{inv: inv, user: u, byName: map[string]*SSH{}}
	hosts = map[string]Host{}
	for i := range inv.Hosts {
		h, err := f.host(&inv.Hosts[i], 0) // no jump host has been followed yet
		if err != nil {
			return nil, nil, err
		}
		hosts[h.Name()] = h
	}
	return hosts, f.close, nil
}

// sshBuilder creates one SSH for each host and jump host of an inventory.
type sshBuilder struct {
	inv  *inventory.Inventory
	user User
	// byName has the SSH values created so far. The name of a jump host outside the inventory is user@address:port,
	// which is not a valid name for a host.
	byName map[string]*SSH
	order  []*SSH // in the order of creation, so a jump host precedes the hosts behind it
}

// host returns the SSH for a host of the inventory. depth counts the jump hosts followed so far, to detect a loop.
func (f *sshBuilder) host(h *inventory.Host, depth int) (*SSH, error) {
	if depth > len(f.inv.Hosts) {
		return nil, fmt.Errorf("%s: the jump hosts form a loop", h.Name)
	}
	return f.getOrCreate(h.Name, h.SSH, cmp.Or(h.SSH.Address, h.NodeIP.String()), depth)
}

// getOrCreate returns the SSH of that name. If there is none yet, it creates the SSH and its jump host.
func (f *sshBuilder) getOrCreate(name string, s inventory.SSH, address string, depth int) (*SSH, error) {
	if m, ok := f.byName[name]; ok {
		return m, nil
	}
	c := Config{
		Name: name, Address: address, Port: s.Port, User: s.User, Sudo: s.Sudo,
		Key: s.Key, KnownHosts: s.KnownHosts, Home: f.user.Home, AgentSocket: f.user.AgentSocket,
		Builtin: f.user.Builtin, Prompter: f.user.Prompter, NoProxy: func() []string { return ClusterAddresses(f.inv) },
	}
	// s has a default for a port or a user that the operator has omitted. Clear that default, so that ssh_config can
	// supply the value.
	if s.PortOmitted {
		c.Port = 0
	}
	if s.UserOmitted {
		c.User = ""
	}
	if s.Jump != "" {
		via, err := f.jumpHost(name, s, depth)
		if err != nil {
			return nil, err
		}
		c.Via = via
	}
	m := NewSSH(c)
	f.byName[name] = m
	f.order = append(f.order, m)
	return m, nil
}

// jumpHost returns the jump host of the named machine. A jump host outside the inventory uses the key and the
// known_hosts file of the machine behind it.
func (f *sshBuilder) jumpHost(name string, s inventory.SSH, depth int) (*SSH, error) {
	if h := f.inv.Host(s.Jump); h != nil {
		return f.host(h, depth+1)
	}
	j, ok := inventory.ParseJump(s.Jump)
	if !ok {
		return nil, fmt.Errorf("%s: jump host %q is neither a host nor user@address:port", name, s.Jump)
	}
	j.Key, j.KnownHosts = s.Key, s.KnownHosts
	j.PortOmitted = s.Jump == j.User+"@"+j.Address // the text has no ":port"
	return f.getOrCreate(fmt.Sprintf("%s@%s:%d", j.User, j.Address, j.Port), j, j.Address, depth+1)
}

// close closes the machines in reverse order of creation, so that each machine is closed before its jump host.
func (f *sshBuilder) close() error {
	var errs []error
	for _, m := range slices.Backward(f.order) {
		errs = append(errs, m.Close())
	}
	return errors.Join(errs...)
}
