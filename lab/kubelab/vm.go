//go:build linux

package kubelab

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// VMName is the machine of [Options.VM], at 192.168.10.110.
const VMName = "vm01"

// vmModules are the kernel modules that the pod network and kube-proxy need beside those of .ci/guest.
var vmModules = []string{
	"br_netfilter", "nft_numgen", "nft_hash", "nft_redir", "nft_fib_ipv4", "nft_fib_ipv6", "nft_reject_ipv4", "nft_reject_ipv6",
	"xt_addrtype", "xt_comment", "xt_conntrack", "xt_mark", "xt_MASQUERADE", "xt_multiport", "xt_nat", "xt_tcpudp",
}

// vmBridgeScript connects the interface tap0, which QEMU opens, to the LAN.
const vmBridgeScript = `ip address flush eth0; ip link add br0 up type bridge; ip tuntap add tap0 mode tap
ip link set eth0 master br0; ip link set tap0 up master br0`

// StartVM boots a machine that is like the other nodes, but has the distribution's kernel with cgroup v2, and no masked
// unit. QEMU emulates its CPU, so the machine is slow. StartVM returns QEMU's process when the machine is up. The operator
// reaches the machine by SSH.
func (w *World) StartVM(ctx context.Context) (*netlab.Process, error) {
	h, c := w.net.Host(VMName), w.assets.cache
	source, sourceErr := sourceFolder(ctx, c)
	layer, layerErr := c.layer(w.assets, w.options.Bare, w.options.Containerd)
	if err := errors.Join(sourceErr, layerErr); err != nil {
		return nil, err
	}
	address, router, disk := h.Spec().Interfaces[0].Addrs[0], h.Spec().Gateways[0], filepath.Join(w.runFolder(c), VMName+".img")
	if err := c.makeDisk(ctx, disk, []string{w.assets.root, layer}, func(root string) error {
		return errors.Join(personalise(root, VMName, address.Addr(), router, serviceFiles(address.Addr())), w.operator.keys.install(root, VMName))
	}); err != nil {
		return nil, err
	}
	if _, err := h.Run(ctx, "sh", "-ec", vmBridgeScript); err != nil {
		return nil, err
	}
	args := []string{"GUEST_MEMORY=2048", filepath.Join(source, "../../.ci/guest"), "-d", disk, "-n", "tap0"}
	for _, module := range vmModules {
		args = append(args, "-m", module)
	}
	const ready = "the network is up"
	script := fmt.Sprintf("ip address add %v dev eth0 && ip link set eth0 up && ip route add default via %v && echo %s && sleep infinity", address, router, ready)
	p, err := h.Start(context.WithoutCancel(ctx), "env", append(args, script)...)
	if err != nil {
		return nil, err
	}
	return p, p.WaitLog(ctx, ready)
}
