package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// The log lines of a failover. Unlike a poll of the status, a log misses no short failover.
var (
	addressMoved = regexp.MustCompile(`Entering MASTER STATE`)
	routeMoved   = regexp.MustCompile(`route moved.*route=` + headOfficeLAN + ` peer=` + standby)
	exitMoved    = regexp.MustCompile(`exit changed.*peer=` + standby)
)

// countFailovers runs a step, and returns how often the standby got the virtual address meanwhile, and how often each
// observer moved its route and its exit to the standby. The step must not restart an observer.
func (o *office) countFailovers(ctx context.Context, observers []string, step func(context.Context) error) ([]int, error) {
	count := func(line *regexp.Regexp, process *netlab.Process) int {
		return len(line.FindAllString(process.Log(), -1))
	}
	totals := func() []int {
		counts := []int{count(addressMoved, o.keepalived[standby])}
		for _, host := range observers {
			counts = append(counts, count(routeMoved, o.Process(host)), count(exitMoved, o.Process(host)))
		}
		return counts
	}
	before := totals()
	err := step(ctx)
	counts := totals()
	for i := range counts {
		counts[i] -= before[i]
	}
	return counts, err
}

// checkFailoverCounter is the control of countFailovers: a real fault must show in every count.
func (o *office) checkFailoverCounter(ctx context.Context) error {
	counts, err := o.countFailovers(ctx, []string{lima, lagos}, o.breakForwarding)
	if err != nil {
		return err
	}
	fmt.Fprintf(o.out, "moves of the virtual address, and of the route and the exit of each branch: %v\n", counts)
	if slices.Contains(counts, 0) {
		return errors.New("a counter has missed the failover")
	}
	return nil
}

// breakForwarding has the firewall of the preferred gateway drop everything until the standby has taken over.
func (o *office) breakForwarding(ctx context.Context) error {
	ping, err := o.World().Host("pc").Start(ctx, "ping", "-nq", "-i", "0.2", dc1Address)
	if err != nil {
		return err
	}
	defer func() { _ = ping.Kill() }() // the laboratory ends the process otherwise
	if err := o.Shell(ctx, preferred, "nft 'table inet broken { chain forward { type filter hook forward priority filter; policy drop; }; }'"); err != nil {
		return err
	}
	if err := o.awaitActive(ctx, standby); err != nil {
		return err
	}
	o.task("pc reads the share of dc1 through the standby", o.readShareOf(ctx, "dc1.corp.example"))
	if err := o.Shell(ctx, preferred, "nft delete table inet broken"); err != nil {
		return err
	}
	return o.awaitActive(ctx, preferred)
}
