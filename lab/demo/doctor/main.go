// Doctor injects faults into a mesh of three sites, one after another. meshd doctor must name each, and the commands
// that it prints must end it. Before that, it must find nothing in 20 runs on the healthy mesh.
//
// It needs root, or an ordinary user where user namespaces are allowed. This is make demo-doctor.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

var (
	seed  = flag.Uint64("seed", 0, "of the draw; 0 is a random one")
	which = flag.String("faults", "", `"all", or a regular expression for their names; empty draws ten`)
)

const (
	drawn       = 10
	healthyRuns = 20
	// maxWait is the budget for a fault to show, and to end after its fix.
	maxWait = 90 * time.Second
)

func main() { meshlab.Main("demo-doctor", run) }

type demo struct {
	*meshlab.Internet
	out                  io.Writer
	named, fixed, alarms int
	longest              time.Duration // of the waits
}

func run(ctx context.Context, meshd string, out io.Writer) (err error) {
	chosen, err := choose(out)
	if err != nil {
		return err
	}
	w, err := meshlab.StartInternet(ctx, meshd, meshlab.Site{Name: "zurich"}, meshlab.Site{Name: "kyoto"}, meshlab.Site{Name: "lagos"})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	d := &demo{Internet: w, out: out}
	if err := d.install(ctx, meshd); err != nil {
		return err
	}
	if _, err := d.sh(ctx, "zurich", "ip address add 10.0.11.9/24 dev eth0"); err != nil { // for the fault of a VLAN
		return err
	}
	service, err := w.World().Host("kyoto").Listen(ctx, "tcp", ":443")
	if err != nil {
		return err
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer service.Close()
	serving.Go(func() { echo(service) })
	// A mesh has a single issuer only at its start.
	rest := slices.DeleteFunc(slices.Clone(chosen), func(f fault) bool { return f.name == singleIssuer.name })
	if len(rest) < len(chosen) {
		err = d.try(ctx, singleIssuer)
	} else {
		_, err = d.sh(ctx, "gw-zurich", "meshd issuer add gw-kyoto --yes")
	}
	if err == nil {
		err = d.healthy(ctx)
	}
	for i := 0; err == nil && i < len(rest); i++ {
		err = d.try(ctx, rest[i])
	}
	err = errors.Join(err, harness.Budget(out, "longest wait", d.longest, maxWait))
	fmt.Fprintf(out, "\ndemo-doctor: named %d/%d, fixed %d/%d, false alarms %d/%d\n", d.named, len(chosen), d.fixed, len(chosen), d.alarms, healthyRuns)
	if err == nil && (d.fixed < len(chosen) || d.alarms > 0) {
		err = errors.New("doctor was wrong")
	}
	return err
}

// choose returns the faults of this run, in a random order.
func choose(out io.Writer) ([]fault, error) {
	*seed = cmp.Or(*seed, rand.Uint64N(1_000_000)+1)
	chosen := slices.Clone(faults)
	rand.New(rand.NewPCG(*seed, 0)).Shuffle(len(chosen), func(i, j int) { chosen[i], chosen[j] = chosen[j], chosen[i] })
	if *which == "" {
		chosen = chosen[:drawn]
	} else if *which != "all" {
		pattern, err := regexp.Compile(*which)
		if err != nil {
			return nil, err
		}
		if chosen = slices.DeleteFunc(chosen, func(f fault) bool { return !pattern.MatchString(f.name) }); len(chosen) == 0 {
			return nil, fmt.Errorf("no fault matches %q", *which)
		}
	}
	fmt.Fprintf(out, "%d of %d faults; to repeat this run: make demo-doctor SEED=%d FAULTS='%s'\n", len(chosen), len(faults), *seed, *which)
	return chosen, nil
}

// healthy runs doctor on all gateways, half of the time with --to. A note is a false alarm too.
func (d *demo) healthy(ctx context.Context) error {
	meshlab.Section(d.out, "%d runs on the healthy mesh", healthyRuns)
	for _, s := range d.Sites { // the second issuer is known everywhere
		if err := d.await(ctx, func() error {
			_, err := d.sh(ctx, "gw-"+s.Name, "meshd status | grep '^issuers  *gw-kyoto, gw-zurich'")
			return err
		}); err != nil {
			return err
		}
	}
	for i := range healthyRuns {
		host, args := "gw-"+d.Sites[i%3].Name, ""
		if i%2 == 1 {
			args = fmt.Sprintf("--to 10.0.%d.9", i/2%3+1)
		}
		if args == toKyoto && i > len(d.Sites) {
			host, args = "gw-lagos", "--from 10.0.3.9 "+toHTTPS
		}
		r, err := d.doctor(ctx, host, args)
		if err != nil {
			return err
		}
		if len(r.findings) > 0 {
			d.alarms++
		}
		if len(r.findings) > 0 || i == 0 || i == 3 {
			fmt.Fprintf(d.out, "%s$ meshd doctor %s\n%s\n", host, args, r.text)
		}
	}
	return nil
}

// try injects a fault, follows doctor's advice, and removes what is left of the fault. An error means that the
// laboratory is not fit for the next one.
func (d *demo) try(ctx context.Context, f fault) error {
	meshlab.Section(d.out, "%s: %s", cmp.Or(f.host, f.gateway), f.name)
	setLink := func(l netlab.Link) error { return d.World().Host(f.gateway).SetLink(ctx, "wan0", l, l) }
	_, err := d.sh(ctx, cmp.Or(f.host, f.gateway), f.inject)
	if err := errors.Join(err, setLink(f.uplink)); err != nil {
		return fmt.Errorf("inject %s: %w", f.name, err)
	}
	undo := sync.OnceValue(func() error {
		_, err := d.sh(ctx, cmp.Or(f.host, f.gateway), f.undo)
		return errors.Join(err, setLink(netlab.Link{}))
	})
	if err := d.nameAndFix(ctx, f, undo); err != nil {
		fmt.Fprintln(d.out, "FAILED:", err)
	}
	return errors.Join(undo(), d.await(ctx, func() error { return errors.Join(d.connected(ctx), d.flows(ctx)) }))
}

func (d *demo) nameAndFix(ctx context.Context, f fault, undo func() error) error {
	works := d.connected
	if f.flow {
		works = d.flows
		if err := d.await(ctx, func() error {
			if works(ctx) == nil {
				return errors.New("the fault does not break the flow")
			}
			return nil
		}); err != nil {
			return err
		}
	}
	var r report
	if err := d.await(ctx, func() (err error) {
		if r, err = d.doctor(ctx, f.gateway, f.args); err == nil && !r.has(f.check, f.note) {
			err = fmt.Errorf("doctor does not name %s:\n%s", f.check, r.text)
		}
		return err
	}); err != nil {
		return err
	}
	fmt.Fprintf(d.out, "%s$ meshd doctor %s\n%s\n", f.gateway, f.args, r.text)
	if f.stage != "" && !slices.Equal(r.failed, []string{f.stage}) {
		return fmt.Errorf("the stages %v have failed, want %s", r.failed, f.stage)
	}
	d.named++
	if err := d.fix(ctx, f, r, undo); err != nil {
		return err
	}
	if err := d.await(ctx, func() error {
		r, err := d.doctor(ctx, f.gateway, f.args)
		if err == nil && slices.ContainsFunc(r.findings, func(found finding) bool { return !found.note || found.check == f.check }) {
			err = fmt.Errorf("after the fix:\n%s", r.text)
		}
		if err != nil {
			return err
		}
		return works(ctx)
	}); err != nil {
		return err
	}
	d.fixed++
	fmt.Fprintln(d.out, "fixed: doctor finds no problem, and the packets pass")
	return nil
}

// fix runs doctor's commands. A rule may drop the replies of a flow too, which doctor sees once the requests pass.
func (d *demo) fix(ctx context.Context, f fault, r report, undo func() error) error {
	if f.manual {
		fmt.Fprintf(d.out, "the operator decides: %s\n", cmp.Or(f.undo, "repair the link"))
		return undo()
	}
	wanted := func(check string) bool { return check == f.check || check == "not-running" }
	err := d.follow(ctx, f.gateway, r, wanted)
	if err == nil && f.flow {
		if r, err = d.doctor(ctx, f.gateway, f.args); err == nil {
			err = d.follow(ctx, f.gateway, r, wanted)
		}
	}
	return err
}

// echo sends back what each connection sends, until the listener is closed. Then it closes the connections.
func echo(l net.Listener) {
	var connections sync.WaitGroup
	defer connections.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
		connections.Go(func() {
			defer conn.Close()
			_, _ = io.Copy(conn, conn)
		})
	}
}

// flows sends two full segments from zurich to port 443 of kyoto, and reads them back.
func (d *demo) flows(ctx context.Context) error {
	deadline, data := time.Now().Add(time.Second), make([]byte, 3000)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	conn, err := d.World().Host("zurich").Dial(ctx, "tcp", "10.0.2.9:443")
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(deadline)
	if _, err = conn.Write(data); err == nil {
		_, err = io.ReadFull(conn, data)
	}
	return err
}

// follow runs the commands of some findings as printed. If one is meshd doctor on another gateway, it follows that too.
func (d *demo) follow(ctx context.Context, gateway string, r report, wanted func(check string) bool) error {
	for _, f := range r.findings {
		if !wanted(f.check) || f.command == "" {
			continue
		}
		host := d.hostOf(gateway, f.host)
		fmt.Fprintf(d.out, "%s$ %s\n", host, f.command)
		args, isDoctor := strings.CutPrefix(f.command, "meshd doctor")
		if !isDoctor {
			if err := d.paste(ctx, host, f.command); err != nil {
				return err
			}
			continue
		}
		there, err := d.doctor(ctx, host, args)
		fmt.Fprintln(d.out, there.text)
		if err == nil {
			err = d.follow(ctx, host, there, func(check string) bool { return check != "peer-down" })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// hostOf returns the host of the laboratory that doctor means.
func (d *demo) hostOf(gateway, printed string) string {
	for _, s := range d.Sites {
		if d.World().Host(s.Name).Addr().String() == printed {
			return s.Name
		}
	}
	return strings.Replace(printed, "this gateway", gateway, 1)
}

func (d *demo) connected(ctx context.Context) error {
	m, err := d.World().PingAll(ctx, netlab.PingOptions{})
	if err == nil && m.Reached() < m.Total() {
		err = fmt.Errorf("no answer: %s", strings.Join(m.Missing(), " "))
	}
	return err
}

func (d *demo) await(ctx context.Context, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, testwait.Deadline)
	defer cancel()
	began := time.Now()
	err := meshlab.Await(ctx, check)
	d.longest = max(d.longest, time.Since(began))
	return err
}
