//go:build linux

// Command packages is make demo-packages: the life of the .deb on machines with systemd, from the installation to the purge.
//
//	gw10  creates the mesh
//	gw20  joins, reboots and is upgraded; pc20 is on its LAN
//	gw30  the same; pc30 is on its LAN
//	gw40  runs the container image
//	gw50  moves from a manual installation of the last release to the package
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// maxGap is the budget for the pause of the traffic during an upgrade.
const maxGap = 300 * time.Millisecond

var joiners = []string{"gw20", "gw30"}

type demo struct {
	old, next, released string
	world               *kubelab.World

	joined, lost int
	gap          time.Duration
	leftovers    []string
}

func main() {
	var d demo
	flag.StringVar(&d.old, "old", "", "`DIR` of make dist with the version to install")
	flag.StringVar(&d.next, "new", "", "`DIR` of make dist with the version to upgrade to")
	flag.StringVar(&d.released, "released", "", "meshd `PROGRAM` of the last release")
	harness.Main("demo-packages", d.run)
}

func (d *demo) run(ctx context.Context, out io.Writer) (err error) {
	if d.released == "" {
		return errors.New("want -released with the meshd of the last release")
	}
	topology := netlab.Topology{Nets: []netlab.Net{{Name: "underlay", Prefixes: []netip.Prefix{netlab.Underlay4}}}}
	for _, site := range []netlab.Site{
		{Number: 10},
		{Number: 20, Hosts: []netlab.SiteHost{{Name: "pc20", Number: 50}}},
		{Number: 30, Hosts: []netlab.SiteHost{{Name: "pc30", Number: 50}}},
		{Number: 40},
		{Number: 50},
	} {
		topology.AddSite(site)
	}
	if d.world, err = kubelab.StartMachines(ctx, topology, func(format string, args ...any) { fmt.Printf(format+"\n", args...) }); err != nil {
		return err
	}
	if err = d.play(ctx); err != nil {
		for _, host := range topology.Routers() {
			_, _ = d.sh(context.WithoutCancel(ctx), host, "journalctl -n 40 -o short-precise --no-pager") // only adds to the error
		}
	}
	if err := errors.Join(err, d.world.Close()); err != nil {
		return err
	}
	result := fmt.Sprintf("demo-packages: joined %d/%d, upgrade gap %d ms, connections lost %d,", d.joined, len(joiners), d.gap.Milliseconds(), d.lost)
	if d.lost > 0 {
		err = errors.New("the upgrade broke a connection")
	}
	return errors.Join(err, harness.Budget(out, "upgrade gap", d.gap, maxGap), harness.Conclude(out, result, d.leftovers))
}

func (d *demo) play(ctx context.Context) (err error) {
	before := make(map[string]string)
	for _, host := range append(joiners, "gw10") {
		if before[host], err = d.snapshot(ctx, host); err != nil {
			return err
		}
	}
	if err := harness.Steps(ctx, d.install, d.reboot, d.upgrade, d.container, d.migrate, d.purge); err != nil {
		return err
	}
	for host, was := range before {
		after, err := d.snapshot(ctx, host)
		if err != nil {
			return err
		}
		for _, line := range netlab.DiffSnapshots(was, after) {
			d.leftovers = append(d.leftovers, host+": "+line)
		}
	}
	return nil
}

// snapshot is the network state of a machine, and its files and processes that are named after meshd or WireGuard.
func (d *demo) snapshot(ctx context.Context, host string) (string, error) {
	network, err := d.world.Host(host).Net().Snapshot(ctx)
	if err != nil {
		return "", err
	}
	files, err := d.world.Host(host).Exec(ctx, "sh", "-c", `find /etc /run /usr /var \( -name '*meshd*' -o -path '/run/wireguard*' \) | sort; pgrep -lx meshd || true`)
	return network + files, err
}

var secret = regexp.MustCompile(`pm1-\S+|(?s)RECOVERY SECRET.*?Write`)

// sh prints a command and its output, without secrets.
func (d *demo) sh(ctx context.Context, host, command string) (string, error) {
	fmt.Printf("%s# %s\n", host, secret.ReplaceAllString(command, "…"))
	out, err := d.world.Host(host).Command(ctx, "sh", "-ec", command).CombinedOutput()
	fmt.Print(secret.ReplaceAllString(string(out), "…"))
	if err != nil {
		return "", fmt.Errorf("%s: %s: %w", host, secret.ReplaceAllString(command, "…"), err)
	}
	return string(out), nil
}

// expect is sh for a command whose output must contain want.
func (d *demo) expect(ctx context.Context, host, command, want string) error {
	out, err := d.sh(ctx, host, command)
	if err == nil && !strings.Contains(out, want) {
		err = fmt.Errorf("%s: %s: want %q in the output", host, command, want)
	}
	return err
}

// follow runs a command, and then the one that it prints as next.
func (d *demo) follow(ctx context.Context, host, command string) error {
	out, err := d.sh(ctx, host, command)
	if err != nil {
		return err
	}
	next := regexp.MustCompile(`(?m)^next: (.*systemctl .*)$`).FindStringSubmatch(out)
	if next == nil {
		return fmt.Errorf("%s: %s prints no systemctl command", host, command)
	}
	_, err = d.sh(ctx, host, next[1])
	return err
}

// upload copies the one file that matches pattern to a machine.
func (d *demo) upload(ctx context.Context, host, pattern, to string) error {
	found, _ := filepath.Glob(pattern) // a bad pattern matches nothing
	if len(found) != 1 {
		return fmt.Errorf("%d files match %s, want one", len(found), pattern)
	}
	data, err := os.ReadFile(found[0])
	if err != nil {
		return err
	}
	return d.world.Host(host).WriteFile(ctx, to, data, 0o755)
}

// ticket leaves a ticket for the site of a gateway in its file /root/ticket.
func (d *demo) ticket(ctx context.Context, host string) error {
	site := strings.TrimPrefix(host, "gw")
	out, err := d.sh(ctx, "gw10", fmt.Sprintf("meshd ticket --site %s --prefix 192.168.%[1]s.0/24", site))
	if err != nil {
		return err
	}
	return d.world.Host(host).WriteFile(ctx, "/root/ticket", []byte(secret.FindString(out)), 0o600)
}

// awaitPing waits until a host reaches the LAN address of another.
func (d *demo) awaitPing(ctx context.Context, from, to string) error {
	ctx, cancel := context.WithTimeout(ctx, testwait.Deadline)
	defer cancel()
	interfaces := d.world.Net().Host(to).Spec().Interfaces
	for {
		_, err := d.world.Net().Host(from).Ping(ctx, interfaces[len(interfaces)-1].Addrs[0].Addr())
		if err == nil {
			fmt.Printf("%s reaches %s\n", from, to)
			return nil
		}
		if sleep.For(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("%s does not reach %s: %w", from, to, err)
		}
	}
}
