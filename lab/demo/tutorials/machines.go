//go:build linux

package main

import (
	"context"
	"errors"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// founder is the machine of the laboratory that becomes cp1.
const founder = "master01"

// machines is a laboratory with a snapshot of each host from before kubeinit changed the host.
type machines struct {
	*kubelab.World
	before     map[string]string
	renumbered bool
}

// newMachines gives the machines the host names of the tutorial, and takes the snapshots.
func newMachines(ctx context.Context, world *kubelab.World) (*machines, error) {
	const rename = `hostname "$0"; echo "$0" >/etc/hostname; echo "127.0.1.1 $0" >>/etc/hosts`
	for machine, name := range map[string]string{founder: "cp1", "node03": "worker1", "node01": "worker2"} {
		if _, err := world.Host(machine).Exec(ctx, "sh", "-ec", rename, name); err != nil {
			return nil, err
		}
	}
	before, err := world.Snapshots(ctx)
	return &machines{World: world, before: before}, err
}

// reinstall also replaces the host's snapshot, because the host gets new time stamps and keeps the sysctls of its network namespace.
func (m *machines) reinstall(ctx context.Context, name string) error {
	if err := m.Reinstall(ctx, name); err != nil {
		return err
	}
	snapshot, err := m.Host(name).Snapshot(ctx)
	m.before[name] = snapshot
	return err
}

// switchOffAndOn cuts the power of all running machines, and boots them when all are off.
func (m *machines) switchOffAndOn(ctx context.Context) error {
	running := slices.DeleteFunc(slices.Clone(m.Hosts()), func(h *kubelab.Host) bool { return !h.On() })
	var errs []error
	for _, h := range running {
		errs = append(errs, h.PowerOff(ctx))
	}
	for _, h := range running {
		errs = append(errs, h.PowerOn(ctx))
	}
	return errors.Join(errs...)
}

// delayLagos sets the one-way delay to the site of worker2.
func (m *machines) delayLagos(ctx context.Context, delay time.Duration) error {
	link := netlab.Link{Delay: delay}
	return m.Net().Host("gw20").SetLink(ctx, "eth0", link, link)
}

// address returns the present public address of a machine.
func (m *machines) address(name string) netip.Addr {
	address := m.Host(name).Addr().As4()
	if m.renumbered {
		address[3] += 10
	}
	return netip.AddrFrom4(address)
}

// replaceAddress replaces the address $0 by $1, and keeps the routes.
const replaceAddress = `setting=/proc/sys/net/ipv4/conf/eth0/promote_secondaries
old=$(cat $setting)
echo 1 >$setting
ip address add "$1/24" brd + dev eth0
ip address delete "$0/24" dev eth0
echo "$old" >$setting`

// renumber adds ten to the address of each running machine, or restores the addresses. meshd is stopped meanwhile, so that no
// member tells a peer its new address.
func (m *machines) renumber(ctx context.Context) error {
	old := *m
	m.renumbered = !m.renumbered
	const ifMember = "! systemctl is-enabled meshd || "
	for _, script := range []string{ifMember + "systemctl stop meshd", replaceAddress, ifMember + "systemctl start meshd"} {
		for _, h := range m.Hosts() {
			if !h.On() {
				continue
			}
			if _, err := h.Exec(ctx, "sh", "-ec", script, old.address(h.Name()).String(), m.address(h.Name()).String()); err != nil {
				return err
			}
		}
	}
	return nil
}

// readFile reads a file in the workstation's home directory.
func (m *machines) readFile(ctx context.Context, name string) (string, error) {
	text, err := m.Operator().Command(ctx, "cat", name).Output()
	return string(text), err
}

// writeFile writes a file in the workstation's home directory. The inventory exists, and gets the keys of content.
func (m *machines) writeFile(ctx context.Context, name, content string) error {
	if name == inventoryFile {
		old, err := m.readFile(ctx, name)
		if err != nil {
			return err
		}
		content = addKeys(old, content)
	}
	return m.Operator().Net().WriteFile(filepath.Join(m.Operator().Home(), name), []byte(content), 0o644)
}
