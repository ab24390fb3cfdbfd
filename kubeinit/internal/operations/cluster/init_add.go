package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/draft"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// AddHosts adds the machines at targets, each [USER@]ADDRESS[:PORT], to an inventory as workers: all of them, or none. It
// returns the new lines, and changes nothing on the machines.
func AddHosts(ctx context.Context, c Console, file string, targets []string) (added string, err error) {
	inv, err := ReadInventory(file)
	if err != nil {
		return "", err
	}
	logins := &inventory.Inventory{Cluster: inv.Cluster}
	if logins.Hosts, err = parseTargets(targets); err != nil {
		return "", cli.Usage(err)
	}
	for _, login := range logins.Hosts {
		if i := slices.IndexFunc(inv.Hosts, hasLogin(login.SSH)); i >= 0 {
			return "", cli.Usage(fmt.Errorf("%s has %s already, as %s", file, login.Name, inv.Hosts[i].Name))
		}
	}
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
	old, err := os.ReadFile(file)
	if err != nil {
		return "", err
	}
	text := old
	for i, m := range machines {
		var lines string
		text, lines, err = draft.AddWorker(text, inv, m, nearSite(ctx, inv, hosts[targets[i]], c.Warn))
		if err == nil {
			inv, err = inventory.Parse(file, text)
		}
		if err != nil {
			return "", cli.Faults(cli.Hint(fmt.Errorf("%s is unchanged: %w", file, err), "add the host by hand"))
		}
		added += lines
	}
	if ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	return added, replaceInventory(file, old, text)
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

// replaceInventory writes text to a file that still has the content old.
func replaceInventory(file string, old, text []byte) error {
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	return outfile.Replace(outfile.Resolve(file), text, info.Mode().Perm(), func(r io.Reader) error {
		now, err := io.ReadAll(r)
		if err == nil && !bytes.Equal(now, old) {
			return errors.New("was changed meanwhile")
		}
		return err
	})
}
