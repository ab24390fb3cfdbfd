//go:build linux

package kubelab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// FreshVM is a fresh host in QEMU. Unlike the other hosts, it has Debian 13's own kernel with cgroup v2 and AppArmor, and
// runs udev, systemd-networkd and systemd-resolved. The machine ends with the world.
type FreshVM struct {
	host     *Host // supplies only the name and the address
	operator *Operator
	qemu     *netlab.Process
	bootID   string
}

// vmPackages are what a FreshVM has beyond freshDebian.
var vmPackages = []string{"linux-image-cloud-amd64", "linux-sysctl-defaults", "initramfs-tools", "zstd", "apparmor", "systemd-resolved"}

// vmRootScript copies the root $1 into the working directory, and installs the packages of the directory $2. The
// initramfs gets only the modules for the disk, which saves time at each boot.
const vmRootScript = `
cp -a "$1/." .
mkdir -p etc/initramfs-tools/conf.d usr/share/initramfs-tools/modules.d
printf '%s\n' MODULES=list COMPRESSLEVEL=1 RESUME=none >etc/initramfs-tools/conf.d/lab
printf '%s\n' virtio_pci virtio_blk ext4 >usr/share/initramfs-tools/modules.d/lab
mount -t proc proc proc
mount --bind "$2" mnt
chroot . sh -ec 'apt-get install -y --no-install-recommends -o Dpkg::Use-Pty=0 -o Dpkg::Options::=--force-unsafe-io /mnt/*.deb
systemctl enable systemd-networkd systemd-resolved'
rm -f etc/resolv.conf
`

// vmKernelArguments end with the options that make emulation cheaper. QEMU translates a program again for each address
// at which the program is mapped, so norandmaps turns address space randomisation off.
const vmKernelArguments = "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 no_timer_check " +
	"systemd.getty_auto=no systemd.ssh_auto=no mitigations=off init_on_alloc=0 norandmaps"

// vmSlowClock lengthens every timeout and period in an emulated machine, including those that Kubernetes does not let
// one configure. The kernel takes the host's TSC of 2 to 4 GHz for a TSC of 8 GHz, and compares the TSC with no other
// timer (Linux, Documentation/admin-guide/kernel-parameters.txt).
const vmSlowClock = " tsc_early_khz=8000000 tsc=reliable pmtmr=0"

// StartFreshVM boots the machine of [Options.VM] in a world with fresh hosts, and returns when systemd is up. QEMU
// emulates the CPUs, unless the environment has GUEST_ACCEL=kvm.
func (w *World) StartFreshVM(ctx context.Context) (*FreshVM, error) {
	if w.upstream == nil || !w.options.VM {
		return nil, errors.New("start the virtual machine: the options must have VM and ContainerdAbsent")
	}
	c := w.assets.cache
	root, err := c.vmRoot(ctx, w.upstream.root)
	if err != nil {
		return nil, err
	}
	disk := filepath.Join(w.runFolder(c), VMName+".img")
	if err := c.makeDisk(ctx, disk, []string{root}, w.configureFreshVM); err != nil {
		return nil, err
	}
	host := w.newBox(VMName)
	if _, err := host.Net().Run(ctx, "sh", "-ec", vmBridgeScript); err != nil {
		return nil, err
	}
	accelerator := os.Getenv("GUEST_ACCEL")
	arguments := vmKernelArguments
	if accelerator != "kvm" {
		accelerator = "tcg,thread=multi,tb-size=2000"
		arguments += vmSlowClock
	}
	qemu, err := host.Net().Start(context.WithoutCancel(ctx), "qemu-system-x86_64", "-nodefaults", "-display", "none", "-serial", "stdio",
		"-accel", accelerator, "-cpu", "qemu64", "-smp", "2", "-m", "3072",
		"-kernel", filepath.Join(root, "vmlinuz"), "-initrd", filepath.Join(root, "initrd.img"), "-append", arguments,
		"-drive", "file="+disk+",format=raw,if=virtio,cache=unsafe", "-device", "virtio-rng-pci",
		"-netdev", "tap,id=lan,ifname=tap0,script=no,downscript=no", "-device", "virtio-net-pci,netdev=lan,romfile=")
	if err != nil {
		return nil, err
	}
	vm := &FreshVM{host: host, operator: w.operator, qemu: qemu}
	return vm, vm.awaitBoot(ctx)
}

// vmRoot returns the folder with a copy of the fresh hosts' root that also has vmPackages.
func (c cache) vmRoot(ctx context.Context, fresh string) (string, error) {
	debs, err := c.archive(ctx, freshDebian, fresh, vmPackages)
	if err != nil {
		return "", err
	}
	return c.entry("root", "a Debian "+freshDebian.suite+" with its kernel", []string{fresh, debs, vmRootScript}, func(dir string) error {
		_, err := c.run(ctx, dir, []string{boxEnv[0], "DEBIAN_FRONTEND=noninteractive"},
			"unshare", "--mount", "--pid", "--ipc", "--net", "--fork", "--kill-child", "sh", "-ec", vmRootScript, "sh", fresh, debs)
		return err
	})
}

// configureFreshVM writes the name, the network configuration and the keys of the machine below root.
func (w *World) configureFreshVM(root string) error {
	spec := w.net.Host(VMName).Spec()
	address := spec.Interfaces[0].Addrs[0]
	router := spec.Gateways[0]
	resolver := w.services[servicesPrefix+"10"].Addr()
	files := w.upstream.files(address.Addr())
	files["etc/systemd/network/eth0.network"] = fmt.Sprintf("[Match]\nName=eth0\n[Network]\nAddress=%v\nGateway=%v\nDNS=%v\n", address, router, resolver)
	return errors.Join(
		personalise(root, VMName, address.Addr(), router, files),
		link("../run/systemd/resolve/stub-resolv.conf", filepath.Join(root, "etc/resolv.conf")),
		os.Remove(filepath.Join(root, "etc/systemd/journald.conf.d/lab.conf")), // the journal has the kernel's log, and outlasts a reboot
		w.operator.keys.install(root, VMName),
	)
}

// Run runs a shell script as root, like [Operator.SSH]. The script has the KUBECONFIG of the host's administrator.
func (vm *FreshVM) Run(ctx context.Context, script string) (string, error) {
	return vm.operator.SSH(ctx, vm.host, "KUBECONFIG=/etc/kubernetes/admin.conf sh -e", strings.NewReader(script))
}

// Reboot shuts the machine down in order, and returns when systemd is up on a newly booted kernel.
func (vm *FreshVM) Reboot(ctx context.Context) error {
	if _, err := vm.Run(ctx, "systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot"); err != nil {
		return err
	}
	return vm.awaitBoot(ctx)
}

// awaitBoot waits until the kernel has a new boot ID, and systemd has started its units.
func (vm *FreshVM) awaitBoot(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	for {
		id, err := vm.Run(ctx, "systemctl is-active --quiet multi-user.target; cat /proc/sys/kernel/random/boot_id")
		if err == nil && id != vm.bootID {
			vm.bootID = id
			return nil
		}
		select {
		case <-time.After(5 * time.Second):
		case <-vm.qemu.Done():
			return fmt.Errorf("QEMU has ended: %s", tail(vm.qemu.Log()))
		case <-ctx.Done():
			return errors.Join(fmt.Errorf("%s has not booted: %w: %s", VMName, ctx.Err(), tail(vm.qemu.Log())), err)
		}
	}
}

// Collect is [World.Collect] for the virtual machine.
func (vm *FreshVM) Collect(ctx context.Context, dir string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), collectTimeout)
	defer cancel()
	out, err := vm.Run(ctx, "set +e"+collectScript)
	return errors.Join(err, writeFile(filepath.Join(dir, VMName+".txt"), "### console\n"+vm.qemu.Log()+out, 0o600))
}
