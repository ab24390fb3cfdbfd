// Vyos builds the reference deployment with a router that cannot run
// meshd: at site 30 stands one that speaks OpenVPN site-to-site, as VyOS does,
// and two gateways beside it take it into the mesh. The router gets the
// commands and the check script that meshd prints for it, and runs the real
// openvpn. Then one of the two gateways is killed.
//
// It needs root, or an ordinary user where user namespaces are allowed and
// /dev/net/tun may be opened by everyone. Nothing of the machine's own network
// is touched. This is make demo-vyos.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

func main() { meshlab.Main("demo-vyos", run) }

// limit is how long all of it may take; it takes about 40 seconds.
const limit = 3 * time.Minute

func run(ctx context.Context, meshd string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	world, err := meshlab.StartMixed(ctx, meshd)
	if err != nil {
		return err
	}
	d := &demo{Mixed: world, out: out}
	fmt.Fprintf(out, "The world: three LANs behind gw10, gw20 and gw30. gw30 is a VyOS router, gw30a and gw30b are machines beside it.\n\n%s\n", world.World().Topology())
	if err := errors.Join(d.show(ctx), world.Close()); err != nil {
		return err
	}
	result := fmt.Sprintf("demo-vyos: before %s after %s failover %s", d.before.Ratio(), d.after.Ratio(), d.failover.Ratio())
	return errors.Join(harness.Conclude(out, result, append(d.leftovers, world.World().Leftovers()...)),
		harness.Expect(result, "demo-vyos: before 16/56 after 56/56 failover 56/56"))
}

// demo is the world and what was seen in it.
type demo struct {
	*meshlab.Mixed
	out                     io.Writer
	before, after, failover *netlab.Matrix
	leftovers               []string
}

// show does everything, in order.
func (d *demo) show(ctx context.Context) error {
	found, err := d.snapshots(ctx)
	if err != nil {
		return err
	}
	if err := harness.Steps(ctx, d.pingBefore, d.connect, d.configure, d.complete, d.tour, d.kill, d.heal, d.stop); err != nil {
		return errors.Join(err, d.logs())
	}
	left, err := d.snapshots(ctx)
	if err != nil {
		return err
	}
	for host := range found {
		for _, line := range netlab.DiffSnapshots(found[host], left[host]) {
			d.leftovers = append(d.leftovers, host+": "+line)
		}
	}
	return nil
}

// snapshots describes the kernel state of gateways and router.
func (d *demo) snapshots(ctx context.Context) (map[string]string, error) {
	out := make(map[string]string)
	for _, host := range slices.Concat(d.World().Topology().Routers(), netlab.MixedGateways) {
		text, err := d.World().Host(host).Snapshot(ctx)
		if err != nil {
			return nil, err
		}
		out[host] = text
	}
	return out, nil
}

// pingBefore pings all pairs before the mesh exists.
func (d *demo) pingBefore(ctx context.Context) (err error) {
	d.before, err = d.ShowPings(ctx, d.out, meshlab.Pings(), "Before", "(ms, ✗ = no answer)")
	return err
}

// connect founds the mesh and starts the four gateways.
func (d *demo) connect(ctx context.Context) error {
	meshlab.Section(d.out, "A mesh of gw10, gw20, gw30a and gw30b: meshd init, then ticket and join for each further one")
	if err := d.Up(ctx, "acme"); err != nil {
		return err
	}
	for _, g := range meshlab.MixedGateways() {
		fmt.Fprintf(d.out, "meshd runs on %-5s  site %s  may announce %v\n", g.Host, g.Site, g.Prefixes[0])
	}
	for _, host := range netlab.MixedGateways {
		meshlab.Section(d.out, "%s$ cat meshd.yaml", host)
		fmt.Fprint(d.out, meshlab.AttachmentOf(host).Config())
	}
	return nil
}

// configure gives the router what meshd prints for it.
func (d *demo) configure(ctx context.Context) error {
	setup, err := d.RouterSetup(ctx)
	if err != nil {
		return err
	}
	meshlab.Section(d.out, "%s$ meshd %s", setup.Host, strings.Join(setup.Args, " "))
	fmt.Fprint(d.out, withoutKeys(setup.Commands))
	if err := d.Router.Commit(ctx, setup.Commands); err != nil {
		return err
	}
	for _, host := range netlab.MixedGateways {
		tunnel := meshlab.AttachmentOf(host).Interface
		file, err := d.Router.OptionFile(tunnel)
		if err != nil {
			return err
		}
		meshlab.Section(d.out, "gw30$ cat /run/openvpn/%s.conf        (what VyOS 1.4 makes of it, read by openvpn)", tunnel)
		fmt.Fprint(d.out, file)
	}
	meshlab.Section(d.out, "gw30: the printed check script runs every %v", checkPause)
	return d.Router.Schedule(ctx, setup.Script, checkPause)
}

// checkPause is the time between two runs of the check script. The task
// scheduler of VyOS cannot do less than a minute, and lets one run check
// several times.
const checkPause = time.Second

// withoutKeys shortens the keys in the router's commands.
func withoutKeys(commands string) string {
	var b strings.Builder
	for line := range strings.Lines(commands) {
		if i := strings.Index(line, " key '"); strings.HasPrefix(line, "set pki ") && i > 0 && len(line) > i+20 {
			line = line[:i+14] + "…'\n"
		}
		b.WriteString(line)
	}
	return b.String()
}

// complete waits until all pairs answer.
func (d *demo) complete(ctx context.Context) (err error) {
	meshlab.Section(d.out, "Converging")
	d.after, err = d.ShowConvergence(ctx, d.out, meshlab.Pings(), "After", "the router's commit")
	return err
}

// tour shows the mesh and the router as a person would look at them.
func (d *demo) tour(ctx context.Context) error {
	meshlab.Section(d.out, "TCP from node03, behind the router, to master01")
	if err := d.World().CheckTCP(ctx, "node03", "master01", d.World().Host("master01").Addr(), 8<<20); err != nil {
		return err
	}
	fmt.Fprintln(d.out, "8 MiB were echoed intact")
	return d.look(ctx, "gw30a", "status")
}

// look shows one command of meshd, the routes of the mesh and those of the router.
func (d *demo) look(ctx context.Context, host, command string) error {
	for _, c := range [][2]string{{host, command}, {"gw10", "routes"}} {
		if err := d.Show(ctx, d.out, c[0], c[1]); err != nil {
			return err
		}
	}
	meshlab.Section(d.out, "gw30$ ip route")
	text, err := d.World().Host("gw30").Run(ctx, "ip", "route")
	fmt.Fprint(d.out, text)
	return err
}

// kill kills the active gateway and waits for the failover.
func (d *demo) kill(ctx context.Context) (err error) {
	meshlab.Section(d.out, "gw30a# kill -9 $(pidof meshd)")
	if err := d.Kill("gw30a"); err != nil {
		return err
	}
	if d.failover, err = d.ShowConvergence(ctx, d.out, meshlab.Pings(), "After the failover", "the kill"); err != nil {
		return err
	}
	meshlab.Section(d.out, "gw30: what the check script did")
	fmt.Fprint(d.out, d.Router.TaskLog())
	return d.look(ctx, "gw30b", "status")
}

// heal starts the killed gateway again: it takes away what it left and takes over.
func (d *demo) heal(ctx context.Context) error {
	meshlab.Section(d.out, "gw30a# meshd run &")
	if err := d.RunAttached(ctx, "gw30a"); err != nil {
		return err
	}
	start := time.Now()
	for !strings.Contains(d.Router.TaskLog(), "vtun1 is up") {
		if sleep.For(ctx, 100*time.Millisecond) != nil {
			return fmt.Errorf("the router does not come back to gw30a: %w", ctx.Err())
		}
	}
	if _, err := d.ShowProgress(ctx, d.out, meshlab.Pings()); err != nil {
		return err
	}
	fmt.Fprintf(d.out, "the router sends through gw30a again after %.1f s\n", time.Since(start).Seconds())
	return nil
}

// stop ends everything in order.
func (d *demo) stop(ctx context.Context) error {
	meshlab.Section(d.out, "Down")
	if err := d.Down(ctx); err != nil {
		return err
	}
	fmt.Fprintln(d.out, "openvpn and the check script on gw30 stopped, meshd on gw10, gw20, gw30a and gw30b stopped")
	return nil
}

// logs collects the end of every daemon's log, for the error.
func (d *demo) logs() error {
	errs := []error{fmt.Errorf("log of the check script:\n%s", d.Router.TaskLog())}
	for _, g := range meshlab.MixedGateways() {
		errs = append(errs, meshlab.LogEnd(g.Host, d.Process(g.Host)))
	}
	for _, host := range netlab.MixedGateways {
		tunnel := meshlab.AttachmentOf(host).Interface
		errs = append(errs, meshlab.LogEnd("openvpn for "+tunnel, d.Router.Tunnel(tunnel)))
	}
	return errors.Join(errs...)
}
