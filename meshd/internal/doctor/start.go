package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// examineStopped fills r for a daemon that does not run. It looks for what would keep the daemon from starting: first in
// the configuration, then in the state directory, and then on the host. The last finding says to start the daemon,
// unless another process has the state directory or the directory holds no gateway.
func (d Doctor) examineStopped(ctx context.Context, r *Report) error {
	c, err := d.Load("")
	if errors.Is(err, fs.ErrPermission) {
		return err
	}
	r.skip("the host's network and the peers: these checks need the daemon")
	if err != nil {
		r.add(d.badConfig("", err)...)
		r.skip("the state, the port and the interface: the configuration names them")
	} else {
		if locked(c.State) {
			r.add(core.Finding{
				Check: check.StateInUse, Cause: "no daemon answers in this run directory, but a process has locked " + c.State,
				Fix: "give doctor the --run directory of that daemon; fuser " + finding.Command(filepath.Join(c.State, "lock")) + " shows the process",
			})
			return nil
		}
		exposed := exposedKeys(c.State)
		r.add(exposed...)
		// StoredStatus is a dry run of the start, and so meets the errors that a real start would.
		s, err := StoredStatus(ctx, c.State)
		r.Gateway = s.Self.Gateway
		switch {
		case errors.Is(err, fs.ErrPermission), ctx.Err() != nil:
			return cmp.Or(ctx.Err(), err)
		case errors.Is(err, core.ErrNoState):
			r.add(core.Finding{Check: check.NoState, Cause: c.State + " holds no gateway", Fix: d.Hint(err)})
			return nil
		case s.Self.Excluded != "":
			r.add(core.Finding{
				Check: check.Membership, Cause: "this gateway was " + string(s.Self.Excluded) + ", and would announce nothing",
				Fix: "start it: meshd status then says what to save before you delete its state; to rejoin, get a new ticket",
			})
		case errors.Is(err, core.ErrStateExposed) && len(exposed) > 0: // exposedKeys has reported the cause
		case err != nil:
			r.add(core.Finding{Check: check.State, Cause: err.Error(), Fix: d.Hint(err)})
		}
		for _, f := range s.Findings {
			if f.Check == check.StateDamaged {
				r.add(f)
			}
		}
		r.add(checkDisk(c.State)...)
		r.add(d.checkHost(c, s.Self.Overlay)...)
	}
	f := core.Finding{Check: check.NotRunning, Cause: "meshd is not running", Command: d.Start}
	f.Fix = "start it; if it stops again, its log says why (journalctl -u meshd)"
	if len(r.Findings) > 0 {
		f.Fix = "start it after the fixes above"
	}
	r.add(f)
	return nil
}

// badConfig returns a finding for each error in a configuration, up to maxListed. effect begins the cause of each finding.
func (d Doctor) badConfig(effect string, err error) (found []core.Finding) {
	faults, ok := errors.AsType[conf.Faults](err)
	if !ok {
		return []core.Finding{{Check: check.Configuration, Cause: effect + err.Error(), Fix: d.Hint(err)}}
	}
	for _, fault := range faults[:min(len(faults), maxListed)] {
		found = append(found,
			core.Finding{Check: check.Configuration, Cause: effect + fault.Error(), Fix: "edit that line; " + d.Hint(err) + " lists all errors"})
	}
	return found
}

// locked reports whether another process uses a state directory. It creates nothing.
func locked(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, "lock")); err != nil {
		return false
	}
	unlock, err := core.OpenDir(dir).Lock()
	if err == nil {
		_ = unlock() // if this fails, the end of this process releases the lock
	}
	return errors.Is(err, core.ErrStateInUse)
}

// exposedKeys warns of the keys in a state directory that other users can read. meshd refuses to start with such keys.
func exposedKeys(dir string) []core.Finding {
	entries, _ := os.ReadDir(dir) // StoredStatus reports a directory that cannot be read
	var files []string
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".key") {
			if _, err := core.OpenDir(dir).Load(e.Name()); errors.Is(err, core.ErrStateExposed) {
				files = append(files, filepath.Join(dir, e.Name()))
			}
		}
	}
	if len(files) == 0 {
		return nil
	}
	return []core.Finding{{
		Check: check.KeyExposed, Cause: "meshd does not start with keys that other users can read: " + strings.Join(files, ", "),
		Fix:     "restrict them; if another user may have read them, revoke this gateway and rejoin",
		Command: finding.Command(append([]string{"chmod", "600"}, files...)...),
	}}
}

// checkHost checks that the UDP port is free and, for device tun, that the interface can be created.
// own is the gateway's overlay address, if the state can be read.
func (d Doctor) checkHost(c *conf.Config, own netip.Addr) (found []core.Finding) {
	port := c.Port
	tun := c.Device == core.DeviceTUN && runtime.GOOS == "linux"
	existing, _ := net.InterfaceByName(c.Interface) // nil if there is none
	if tun && existing != nil && isLeftForRestart(existing, own) {
		return nil // the next start takes over the interface and the port
	}
	// Without the key port, device tun uses the default port, and the other devices pick a free port.
	if port == 0 && tun {
		port = core.DefaultPort
	}
	if port != 0 {
		if conn, err := net.ListenUDP("udp", &net.UDPAddr{Port: int(port)}); err != nil {
			found = append(found, core.Finding{Check: check.PortInUse, Cause: err.Error(), Fix: d.Hint(err)})
		} else {
			_ = conn.Close() // nothing was sent
		}
	}
	if !tun {
		return found
	}
	if _, err := os.Stat("/dev/net/tun"); err != nil && c.Datapath != core.DatapathKernel {
		found = append(found, core.Finding{
			Check: check.TUN, Cause: "/dev/net/tun is missing", Fix: "load the module; in a container, pass the device", Command: "modprobe tun",
		})
	}
	if existing != nil {
		found = append(found, core.Finding{
			Check: check.InterfaceExists, Cause: fmt.Sprintf("an interface %s exists already", c.Interface),
			Fix:     "if another gateway or program uses it, set another \"interface:\" in the configuration; otherwise delete it",
			Command: finding.Command("ip", "link", "del", "dev", c.Interface),
		})
	}
	return found
}

// isLeftForRestart reports whether an interface is meshd's own and waits for the next start. Between two runs, the kernel
// data path leaves its interface in place, and systemd holds a TUN device together with the port.
// own is the overlay address, if the state can be read.
func isLeftForRestart(i *net.Interface, own netip.Addr) bool {
	// meshd puts its kernel WireGuard interface into this interface group.
	const kernelDatapathGroup = "109"
	group, _ := os.ReadFile(filepath.Join("/sys/class/net", i.Name, "netdev_group")) // after an error, the addresses decide
	if strings.TrimSpace(string(group)) == kernelDatapathGroup {
		return true
	}
	addrs, _ := i.Addrs() // an error counts as no address
	return slices.ContainsFunc(addrs, func(a net.Addr) bool {
		p, err := netip.ParsePrefix(a.String())
		if err != nil {
			return false
		}
		if own.IsValid() {
			return p.Addr() == own
		}
		return p.Bits() == 128 && p.Addr().IsPrivate() // the form of an overlay address
	})
}
