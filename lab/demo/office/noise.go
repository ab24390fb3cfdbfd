package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// The noise of an hour.
const (
	pings        = 360 // to each host: a monitor that pings every 10 s
	scannedPorts = 1024
	reloads      = 6
)

// probeSilentHosts runs without other test traffic, because any reply would show a gateway that its forwarding works.
func (o *office) probeSilentHosts(ctx context.Context) error {
	// ping exits with 1 if no reply has arrived.
	commands := fmt.Sprintf("for host in %s %s; do ping -nq -i 0.03 -W 1 -c %d $host || test $? = 1; done", silentAddress, unusedAddress, pings)
	if err := o.Shell(ctx, "pc", commands); err != nil {
		return err
	}
	o.scan(ctx, silentAddress)
	refused := o.scan(ctx, closedAddress)
	dropped, err := o.ResetCounter(ctx, "silent", "ip filter dropped")
	fmt.Fprintf(o.out, "the silent host has dropped %d packets, and the closed host has refused %d connections\n", dropped, refused)
	if dropped == 0 || refused == 0 {
		return errors.Join(err, errors.New("the noise has not reached the hosts"))
	}
	return nil
}

// scan connects from pc to the well-known TCP ports of a host, and returns how many connections were refused.
func (o *office) scan(ctx context.Context, address string) (refused int) {
	results := make(chan error, scannedPorts)
	for port := 1; port <= scannedPorts; port++ {
		go func() {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			conn, err := o.World().Host("pc").Dial(ctx, "tcp", net.JoinHostPort(address, strconv.Itoa(port)))
			if err == nil {
				err = conn.Close()
			}
			results <- err
		}()
		_ = sleep.For(ctx, 5*time.Millisecond) // the dials fail too if ctx has ended
	}
	for range scannedPorts {
		if errors.Is(<-results, syscall.ECONNREFUSED) {
			refused++
		}
	}
	return refused
}

// reconfigureLagos has systemd-networkd and firewalld apply their configuration again.
func (o *office) reconfigureLagos(ctx context.Context, links string) error {
	if err := o.Shell(ctx, lagos, "networkctl reconfigure "+links+"; firewall-cmd --reload"); err != nil {
		return err
	}
	if err := o.awaitShell(ctx, lagos, linksConfigured); err != nil {
		return err
	}
	return o.sendFlows(ctx, 100)
}

// reloadAll reloads the firewalls of all gateways and the links of gw-lagos during a transfer.
func (o *office) reloadAll(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, reloads*waitLimit)
	defer cancel()
	transfer, err := o.World().StartCopy(ctx, netlab.CopyOptions{From: "pc", To: "dc1", Rate: 100_000})
	if err != nil {
		return err
	}
	links := []string{"lan0", "wan0", "lan0 wan0"}
	for round := range reloads {
		for _, host := range []string{preferred, standby, lima} {
			err = errors.Join(err, o.Shell(ctx, host, "echo '"+routerFirewall+"' | nft -f -"))
		}
		if err := errors.Join(err, o.reconfigureLagos(ctx, links[round%len(links)])); err != nil {
			return err
		}
	}
	_, err = transfer.Finish()
	o.task("a TCP transfer from pc to dc1 survives", err)
	o.browse(ctx)
	return nil
}

// restartLagos returns a step that ends meshd with a signal, reconfigures the host meanwhile, and starts meshd again.
func (o *office) restartLagos(signal syscall.Signal) func(context.Context) error {
	return func(ctx context.Context) error {
		process := o.Process(lagos)
		if err := process.Signal(signal); err != nil {
			return err
		}
		select {
		case <-process.Done():
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := errors.Join(o.reconfigureLagos(ctx, "lan0"), o.runGateway(ctx, lagos)); err != nil {
			return err
		}
		o.browse(ctx)
		return o.awaitActive(ctx, preferred)
	}
}
