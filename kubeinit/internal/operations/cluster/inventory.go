package cluster

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// ReadInventory reads an inventory.
func ReadInventory(file string) (*inventory.Inventory, error) {
	inv, err := inventory.Load(file)
	if findings, ok := errors.AsType[inventory.Faults](err); ok {
		return nil, cli.Faults(findings)
	}
	if err != nil {
		return nil, err
	}
	return inv, nil
}

func warnOfInventory(inv *inventory.Inventory, warn func(string)) {
	for _, w := range inv.Warnings {
		warn(w.Error())
	}
}

// withoutHosts returns a shallow copy of the inventory that lacks the named hosts.
func withoutHosts(inv *inventory.Inventory, names []string) *inventory.Inventory {
	out := *inv
	out.Hosts = slices.DeleteFunc(slices.Clone(inv.Hosts), func(h inventory.Host) bool { return slices.Contains(names, h.Name) })
	return &out
}

// controlPlanes returns the connections to those control planes that are in hosts, in the order of the inventory.
func controlPlanes(inv *inventory.Inventory, hosts map[string]host.Host) []host.Host {
	var out []host.Host
	for _, cp := range inv.With(inventory.ControlPlane) {
		if h := hosts[cp.Name]; h != nil {
			out = append(out, h)
		}
	}
	return out
}

// checkControlPlaneNames returns a usage error if one of the names is not a control plane of the inventory.
func checkControlPlaneNames(inv *inventory.Inventory, names []string, file string) error {
	for _, name := range names {
		if h := inv.Host(name); h == nil || !h.Is(inventory.ControlPlane) {
			return cli.Usage(fmt.Errorf("%s is not a control plane in %s", name, file))
		}
	}
	return nil
}

// eachHost calls do for all hosts of the inventory, with at most parallel calls at a time. It waits for the calls, and
// stores their errors in errs by host name.
func eachHost(inv *inventory.Inventory, parallel int, do func(*inventory.Host) error, errs map[string]error) {
	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		slots = make(chan struct{}, parallel)
	)
	for i := range inv.Hosts {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			if err := do(&inv.Hosts[i]); err != nil {
				mu.Lock()
				defer mu.Unlock()
				errs[inv.Hosts[i].Name] = err
			}
		})
	}
	wg.Wait()
}
