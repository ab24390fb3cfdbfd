package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/draft"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// AddHost adds the machine at target, which is [USER@]ADDRESS[:PORT], to an inventory as a worker. It returns the new lines,
// and changes nothing on the machine.
func AddHost(ctx context.Context, c Console, file, target string) (added string, err error) {
	ssh, err := draft.ParseTarget(target)
	if err != nil {
		return "", cli.Usage(err)
	}
	inv, err := ReadInventory(file)
	if err != nil {
		return "", err
	}
	for _, h := range inv.Hosts {
		if h.SSH.Address == ssh.Address && h.SSH.Port == ssh.Port {
			return "", cli.Usage(fmt.Errorf("%s has %s already, as %s", file, target, h.Name))
		}
	}
	logins := &inventory.Inventory{Cluster: inv.Cluster, Hosts: []inventory.Host{{Name: target, SSH: ssh}}}
	hosts, closeAll, err := c.Connect(logins)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, closeAll()) }()
	host.Login(ctx, maps.Values(hosts))
	machines, err := inspectMachines(ctx, logins, hosts)
	if err != nil {
		return "", err
	}
	site := nearSite(ctx, inv, hosts[target], c.Warn)
	if ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	return addWorker(file, machines[0], site)
}

// nearSite returns the first site with mesh: node that is within siteRTT of a machine, or "".
func nearSite(ctx context.Context, inv *inventory.Inventory, machine host.Host, warn func(string)) string {
	measured := map[string]bool{}
	for _, h := range inv.Members() {
		if measured[h.Site] {
			continue
		}
		measured[h.Site] = true
		rtt, err := measureRTT(ctx, machine, h.SSH)
		if err != nil {
			warn(fmt.Sprintf("the RTT between %s and %s is unknown, so they are in different sites", machine.Name(), h.Name))
		} else if rtt <= siteRTT {
			return h.Site
		}
	}
	return ""
}

// addWorker writes a machine into the inventory, unless the result would be invalid. It returns the new lines.
func addWorker(file string, m draft.Machine, site string) (string, error) {
	old, err := os.ReadFile(file)
	info, statErr := os.Stat(file)
	if err := errors.Join(err, statErr); err != nil {
		return "", err
	}
	var text []byte
	var added string
	inv, err := inventory.Parse(file, old)
	if err == nil {
		text, added, err = draft.AddWorker(old, inv, m, site)
	}
	if err == nil {
		_, err = inventory.Parse(file, text)
	}
	if err != nil {
		return "", cli.Faults(cli.Hint(fmt.Errorf("%s is unchanged: %w", file, err), "add the host by hand"))
	}
	return added, outfile.Replace(outfile.Resolve(file), text, info.Mode().Perm(), func(r io.Reader) error {
		now, err := io.ReadAll(r)
		if err == nil && !bytes.Equal(now, old) {
			return errors.New("was changed meanwhile")
		}
		return err
	})
}
