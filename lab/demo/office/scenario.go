package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// phase is a part of the scenario. No packet may leak in any phase.
type phase struct {
	title string
	// observers are the branch gateways that stay up. A phase in which the pair has a real fault has no observers.
	observers []string
	run       func(context.Context) error
}

func (o *office) runScenario(ctx context.Context) error {
	both := []string{lima, lagos}
	for _, p := range []phase{
		{"dc2 joins the domain of dc1, and pc starts to work", both, o.startDomain},
		{"Pings and port scans of silent and closed hosts", both, o.probeSilentHosts},
		{"networkctl reconfigure, and reloads of all firewalls", both, o.withFlows(o.reloadAll)},
		{"meshd on gw-lagos restarts", []string{lima}, o.withFlows(o.restartLagos(syscall.SIGUSR2))}, // the unit's RestartKillSignal
		{"meshd on gw-lagos is killed", []string{lima}, o.withFlows(o.restartLagos(syscall.SIGKILL))},
		{"Control: gw-a drops all packets, and the pair fails over", nil, o.withFlows(o.checkFailoverCounter)},
		{"lima, the site of dc2, is down", []string{lagos}, o.withFlows(o.outage(102, "dc2", "dc1", lima))},
		{"zurich, the site of dc1 and the exit, is down", nil, o.withFlows(o.outage(103, "dc1", "dc2", preferred, standby))},
	} {
		if err := o.runPhase(ctx, p); err != nil {
			return fmt.Errorf("%s: %w", p.title, err)
		}
	}
	return nil
}

func (o *office) runPhase(ctx context.Context, p phase) error {
	o.section(p.title)
	counts, err := o.countFailovers(ctx, p.observers, p.run)
	if err != nil {
		return err
	}
	if failovers := slices.Max(counts); failovers > 0 && len(p.observers) > 0 {
		o.failovers += failovers
		fmt.Fprintf(o.out, "FAIL  moves of the virtual address, and of the route and the exit of %v: %v\n%v\n", p.observers, counts, o.Logs())
	}
	leaks, err := o.newLeaks(ctx)
	if leaks > 0 {
		o.leaks += leaks
		fmt.Fprintf(o.out, "FAIL  %d packets have leaked\n", leaks)
	}
	return err
}

func (o *office) startDomain(ctx context.Context) error {
	if err := harness.Steps(ctx, o.startDC1, o.startDC2, o.addUser, o.prepareClient); err != nil {
		return err
	}
	o.useDomain(ctx, 101)
	o.browse(ctx)
	return nil
}

// outage returns a step that cuts the uplinks of the site of one controller while the client works.
func (o *office) outage(r registration, lost, remaining string, gateways ...string) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := o.setUplinks(ctx, netlab.Cut, gateways...); err != nil {
			return err
		}
		// A cached SOA record names the lost controller for up to 5 s.
		for _, zone := range []string{"corp.example", reverseZone} {
			if err := o.awaitShell(ctx, "pc", fmt.Sprintf("dig -r +short %s SOA | grep ^%s", zone, remaining)); err != nil {
				return err
			}
		}
		o.useDomain(ctx, r)
		if err := o.Shell(ctx, lost, "dig -r @127.0.0.1 "+r.name()+" | grep NXDOMAIN"); err != nil {
			return fmt.Errorf("%s must not know the new record while its site is down: %w", lost, err)
		}
		if err := errors.Join(o.setUplinks(ctx, netlab.Link{}, gateways...), o.awaitActive(ctx, preferred)); err != nil {
			return err
		}
		o.task(fmt.Sprintf("the site is back, and both records replicate from %s to %s", remaining, lost), errors.Join(
			o.awaitRecord(ctx, lost, "@127.0.0.1 "+r.name(), r.address()),
			o.awaitRecord(ctx, lost, "@127.0.0.1 -x "+r.address(), r.name())))
		o.browse(ctx)
		return nil
	}
}
