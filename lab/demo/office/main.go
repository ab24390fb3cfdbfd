// Office runs a head office and two branches with Debian's Samba, keepalived, systemd-networkd and firewalld. A client
// uses Active Directory and the exit node, also after ordinary noise and while the site of either domain controller is down.
//
// The program needs root, and touches nothing of the machine's own network. This is make e2e-office.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// These limits only turn a hang into an error.
const (
	runLimit  = 30 * time.Minute
	waitLimit = 2 * time.Minute
)

// office is the laboratory with the results of the run.
type office struct {
	*meshlab.Lab
	out        io.Writer
	started    time.Time
	keepalived map[string]*netlab.Process // by gateway
	daemons    map[string]*netlab.Process // the last daemon that each host has started

	tasks     int
	passed    int
	failovers int // without a fault of the pair
	leaks     int // packets
}

func main() { meshlab.Main("office", run) }

func run(ctx context.Context, meshd string, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	if err := isolateKerberos(); err != nil {
		return err
	}
	fmt.Fprint(out, drawing)
	lab, err := meshlab.Start(ctx, topology(), meshd)
	if err != nil {
		return err
	}
	o := &office{
		Lab:        lab,
		out:        out,
		started:    time.Now(),
		keepalived: make(map[string]*netlab.Process),
		daemons:    make(map[string]*netlab.Process),
	}
	// These steps come before the snapshot of Tidily, so that the rules of firewalld are no leftovers.
	if err := harness.Steps(ctx, o.setResolvers, o.startNetworkd, o.startFirewalld); err != nil {
		return errors.Join(err, lab.Close())
	}
	leftovers, err := lab.Tidily(ctx, func() error {
		web, err := o.startInternet(ctx)
		if err != nil {
			return err
		}
		defer func() { _ = web.Close() }() // a socket that stays is a leftover
		return harness.Steps(ctx, o.checkLeakCounter, o.startMesh, o.runScenario, o.stopKeepalived)
	})
	if err != nil {
		return errors.Join(err, o.sambaLogs())
	}
	if o.passed < o.tasks || o.failovers > 0 || o.leaks > 0 {
		err = errors.New("want all tasks, no needless failover and no leak")
	}
	result := fmt.Sprintf("office: tasks %d/%d, needless failovers %d, leaks %d,", o.passed, o.tasks, o.failovers, o.leaks)
	return errors.Join(err, harness.Conclude(out, result, leftovers))
}

func (o *office) section(title string) {
	meshlab.Section(o.out, "%s (at %v)", title, time.Since(o.started).Round(time.Second))
}

// task records the result of something that a user does. The run continues after a failure.
func (o *office) task(name string, err error) {
	o.tasks++
	if err != nil {
		fmt.Fprintf(o.out, "FAIL  %s: %v\n", name, errors.Join(err, o.sambaLogs(), o.Logs()))
		return
	}
	o.passed++
	fmt.Fprintf(o.out, "ok    %s\n", name)
}

func await(ctx context.Context, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	return meshlab.Await(ctx, check)
}

// awaitShell repeats commands on a host until they succeed.
func (o *office) awaitShell(ctx context.Context, host, commands string) error {
	return await(ctx, func() error { return o.Shell(ctx, host, commands) })
}

// startDaemon starts a program that ends with the laboratory, and waits until the shell command ready succeeds.
func (o *office) startDaemon(ctx context.Context, host, command, ready string) error {
	process, err := o.World().Host(host).Start(ctx, "sh", "-c", "exec "+command)
	if err != nil {
		return err
	}
	o.daemons[host] = process
	if err := o.awaitShell(ctx, host, ready); err != nil {
		return errors.Join(err, meshlab.LogEnd(command, process))
	}
	return nil
}
