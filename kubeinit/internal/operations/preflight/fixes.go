package preflight

import (
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// swapServices are the services that turn swap on without a swap unit. They come from Raspberry Pi OS, Debian's zram-tools
// and Ubuntu's zram-config.
var swapServices = []string{"dphys-swapfile", "zramswap", "zram-config"}

// disableSwap returns the commands that turn swap off permanently, in this order:
//
//  1. Disable the services that create swap.
//  2. Run swapoff. It precedes the next step, because systemd cannot stop a unit that it has just masked.
//  3. Mask the swap units, because systemctl cannot disable the units of /etc/fstab and of generators (zram).
//     The administrator's own units are disabled instead, because systemctl cannot mask them.
func disableSwap(f *facts.Facts) string {
	var fix []string
	for _, s := range swapServices {
		if u := f.Units[s]; u.Active == "active" || u.Enabled == "enabled" {
			fix = append(fix, "systemctl disable --now "+s)
		}
	}
	fix = append(fix, "swapoff -a")
	for _, u := range f.SwapUnits {
		verb := "mask"
		if strings.HasPrefix(u.File, "/etc/systemd/system/") {
			verb = "disable"
		}
		fix = append(fix, "systemctl "+verb+" '"+u.Name+"'")
	}
	return strings.Join(fix, " && ")
}

// swapAtBoot returns what turns swap on at the next boot, and the commands that prevent that.
func swapAtBoot(f *facts.Facts) (sources []string, fix string) {
	var commands []string
	sources = slices.Clone(f.SwapAtBoot)
	if len(sources) > 0 {
		commands = append(commands, `sed -i -E '/^[^#]*[[:space:]]swap[[:space:]]/s/^/#/' /etc/fstab`)
	}
	for _, s := range swapServices {
		if f.Units[s].Enabled == "enabled" {
			sources = append(sources, s)
			commands = append(commands, "systemctl disable "+s)
		}
	}
	return sources, strings.Join(commands, " && ")
}

// withModule returns the commands that provide a kernel module which modprobe does not find. RHEL 10 and Ubuntu's cloud
// kernels have some modules in a separate package.
func withModule(f *facts.Facts, module string) string {
	switch {
	case f.RPM():
		return "dnf install kernel-modules-extra-$(uname -r) && modprobe " + module
	case slices.Contains(f.OSLike, "ubuntu"):
		return "apt-get install linux-modules-extra-$(uname -r) && modprobe " + module
	}
	return "boot a kernel that has the module, such as the distribution's; then: modprobe " + module
}

// cmdlineFiles hold the kernel's command line, in one line, on a Raspberry Pi.
var cmdlineFiles = []string{"/boot/firmware/cmdline.txt", "/boot/cmdline.txt"}

const grubFile = "/etc/default/grub"

// bootWith returns the commands that reboot a host with an additional kernel parameter.
func bootWith(f *facts.Facts, parameter string) string {
	switch {
	case slices.Contains(cmdlineFiles, f.BootFile):
		return fmt.Sprintf("sed -i '1s/$/ %s/' %s && reboot", parameter, f.BootFile)
	case f.RPM():
		return "grubby --update-kernel=ALL --args=" + parameter + " && reboot"
	case f.BootFile == grubFile: // the file is a shell script, so the last assignment counts
		return fmt.Sprintf(`echo 'GRUB_CMDLINE_LINUX="$GRUB_CMDLINE_LINUX %s"' >> %s && update-grub && reboot`, parameter, grubFile)
	}
	return "boot with the kernel parameter " + parameter
}

// withController returns the commands that enable a cgroup controller. The firmware of a Raspberry Pi disables the memory
// controller, and the kernels for that machine enable it again with cgroup_enable. Other kernels know only cgroup_disable,
// which the commands remove.
func withController(f *facts.Facts, controller string) string {
	off := "cgroup_disable=" + controller
	switch {
	case slices.Contains(cmdlineFiles, f.BootFile):
		return bootWith(f, "cgroup_enable="+controller)
	case f.RPM():
		return "grubby --update-kernel=ALL --remove-args=" + off + " && reboot"
	case f.BootFile == grubFile:
		return fmt.Sprintf("grep -rl %s %s* | xargs -r sed -i 's/ *%s//g' && update-grub && reboot", off, grubFile, off)
	}
	return "cat /sys/fs/cgroup/cgroup.controllers   # boot without " + off
}
