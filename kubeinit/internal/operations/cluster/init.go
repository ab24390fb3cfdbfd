package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/agekey"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/draft"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/needs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// Init writes a first inventory for some machines, and changes nothing on them. It logs in to each machine, reads its
// facts, and groups the machines into sites by their RTTs. Package draft then composes the inventory from those results.
type Init struct {
	File    string   // the inventory to create
	Name    string   // of the cluster
	Targets []string // [USER@]ADDRESS[:PORT] of each machine
}

// parallelInspections is how many machines are inspected, or probe one machine, at the same time. sshd drops connections
// once ten are unauthenticated (MaxStartups in sshd_config(5)).
const parallelInspections = 8

// Run inspects the machines, writes the inventory, and passes it to show.
func (o *Init) Run(ctx context.Context, c Console, show func(text []byte)) (err error) {
	logins, err := o.check()
	if err != nil {
		return cli.Usage(err)
	}
	hosts, closeAll, err := c.Connect(logins)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeAll()) }()
	host.Login(ctx, maps.Values(hosts))
	machines, err := inspectMachines(ctx, logins, hosts)
	if err != nil {
		return err
	}
	for i, site := range findSites(ctx, logins, hosts, c.Warn) {
		machines[i].Site = site
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	d, err := draft.New(o.Name, machines)
	if err != nil {
		return cli.Faults(cli.Hint(err, "use other machines, or write the inventory by hand"))
	}
	if d.BackupKey, err = backupKey(c); err != nil {
		return err
	}
	if _, err := inventory.Parse(o.File, d.Text()); err != nil {
		return fmt.Errorf("the inventory would be invalid, and was not written: %w", err)
	}
	if err := outfile.Create(o.File, d.Text(), 0o644); err != nil {
		return err
	}
	show(d.Text())
	if slices.ContainsFunc(machines, func(m draft.Machine) bool { return draft.IsAlias(m.SSH.Address) }) {
		c.Warn("neither kubectl nor the mesh can use an alias of ssh_config; " +
			"for hosts with a public address, write that address into ssh.address, and the key file into ssh.key")
	}
	if len(d.NoQueues) > 0 {
		c.Warn(fmt.Sprintf("the kernel of %s lacks the module %s, so the cluster will refuse NetworkPolicies; "+
			"to enforce them, install that module, and set networkPolicy: true in %s", strings.Join(d.NoQueues, ", "), needs.PolicyModule, o.File))
	}
	if len(d.APIs) == 0 { // no address is known at which the workstation reaches a control plane
		c.Warn("kubectl will not reach the API from this workstation; set expose: [api] and externalNames: [ADDRESS] in " + o.File)
	}
	return nil
}

// backupKey returns the public key of the workstation's backup key, which it generates if there is none.
func backupKey(c Console) (string, error) {
	file, err := identityFile(c.Env, "")
	if err != nil {
		return "", err
	}
	key, generated, err := agekey.RecipientOf(file)
	if generated {
		c.Warn(generatedKeyWarning(file))
	}
	return fmt.Sprint(key), err
}

// check refuses bad arguments before a login. It returns an inventory that has only the logins, each named by its argument.
func (o *Init) check() (*inventory.Inventory, error) {
	if _, err := os.Lstat(o.File); !errors.Is(err, fs.ErrNotExist) {
		const hint = "add a host with kubeinit init --add ADDRESS, or name another file with -f"
		return nil, cli.Hint(cmp.Or(err, fmt.Errorf("%s exists already", o.File)), hint)
	}
	if !inventory.IsName(o.Name) {
		return nil, fmt.Errorf("--name %q: want lower-case letters, digits and hyphens", o.Name)
	}
	if len(o.Targets) == 0 || len(o.Targets) > draft.MaxMachines {
		return nil, fmt.Errorf("want the addresses of 1 to %d machines", draft.MaxMachines)
	}
	hosts, err := parseTargets(o.Targets)
	return &inventory.Inventory{Cluster: inventory.Cluster{Name: o.Name, DNSDomain: inventory.DefaultDNSDomain}, Hosts: hosts}, err
}

// parseTargets returns a host for each [USER@]ADDRESS[:PORT], which is also its name.
func parseTargets(targets []string) (hosts []inventory.Host, err error) {
	for _, target := range targets {
		ssh, err := draft.ParseTarget(target)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(hosts, hasLogin(ssh)) {
			return nil, fmt.Errorf("%s is named twice", target)
		}
		hosts = append(hosts, inventory.Host{Name: target, SSH: ssh})
	}
	return hosts, nil
}

func hasLogin(ssh inventory.SSH) func(inventory.Host) bool {
	return func(h inventory.Host) bool { return h.SSH.Address == ssh.Address && h.SSH.Port == ssh.Port }
}

// withLoginHint gives a failed login a hint, unless the error has a hint of its own.
func withLoginHint(err error) error {
	if hintOf(err) != "" {
		return err
	}
	return cli.Hint(err, "name the machine as [USER@]ADDRESS[:PORT]; ssh must log in there as root, or as a user with sudo")
}

// inspectMachines reads the facts of the machines, in the order of logins. It fails if a machine is unreachable, or is a
// node of a cluster already.
func inspectMachines(ctx context.Context, logins *inventory.Inventory, hosts map[string]host.Host) ([]draft.Machine, error) {
	var mu sync.Mutex // guards gathered
	gathered, errs := map[string]*facts.Facts{}, map[string]error{}
	eachHost(logins, parallelInspections, func(h *inventory.Host) error {
		if err := preflight.Reach(ctx, hosts[h.Name]); err != nil {
			return withLoginHint(err)
		}
		f, err := facts.Gather(ctx, hosts[h.Name])
		if _, unreadable := errors.AsType[*facts.ParseError](err); unreadable {
			return cli.Hint(fmt.Errorf("%s: %w", h.Name, err), "install iproute2, nftables and coreutils there")
		}
		if err != nil {
			return err
		}
		if f.Member {
			return cli.Faults(cli.Hint(fmt.Errorf("%s is a node of a cluster already", h.Name), "use the inventory of that cluster"))
		}
		mu.Lock()
		defer mu.Unlock()
		gathered[h.Name] = f
		return nil
	}, errs)
	if len(errs) > 0 {
		return nil, joinByHost(errs)
	}
	var machines []draft.Machine
	for _, h := range logins.Hosts {
		f := gathered[h.Name]
		m := draft.Machine{SSH: h.SSH, Hostname: f.Hostname, Large: preflight.SuitsControlPlane(f), Queues: f.HasModule(needs.PolicyModule)}
		// The machine's networks are the prefixes of its addresses, and of all its routes except default routes.
		for _, a := range f.Addresses {
			m.Networks = append(m.Networks, a.Prefix)
		}
		for _, r := range f.Routes {
			if r.Prefix.Bits() > 0 {
				m.Networks = append(m.Networks, r.Prefix)
			}
		}
		machines = append(machines, m)
	}
	return machines, nil
}
