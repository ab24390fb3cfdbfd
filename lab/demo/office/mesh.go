package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// gateway has the settings of docs/keepalived.md, docs/exit-nodes.md and docs/dns.md.
type gateway struct {
	host     string
	site     string
	prefixes string
	grants   string // flags of meshd grants add
	config   string
}

const (
	domainGrants     = "--domain corp.example --domain " + reverseZone
	headOfficeConfig = "offerExit: true\ndns: {server: " + dc1Address + "}\n"
)

var gateways = []gateway{
	{preferred, "zurich", headOfficeLAN, "--exit " + domainGrants, headOfficeConfig},
	{standby, "zurich", headOfficeLAN, "--exit " + domainGrants, headOfficeConfig + "announce: [{prefix: " + headOfficeLAN + ", priority: 100}]\n"},
	{lima, "lima", "10.0.2.0/24", domainGrants, "exitNode: zurich\ndns: {server: " + dc2Address + "}\n"},
	{lagos, "lagos", "10.0.3.0/24 2001:db8:3::/64", "", "exitNode: zurich\ndns: {listen: auto}\n"},
}

func (o *office) startMesh(ctx context.Context) error {
	o.section("The gateways join the mesh")
	for _, g := range gateways {
		if err := o.addGateway(ctx, g); err != nil {
			return err
		}
	}
	for _, host := range []string{preferred, standby} {
		process, err := o.StartKeepalived(ctx, host, 1)
		if err != nil {
			return err
		}
		o.keepalived[host] = process
		if err := prioritise(process); err != nil {
			return err
		}
	}
	return o.awaitActive(ctx, preferred)
}

func (o *office) addGateway(ctx context.Context, g gateway) error {
	if err := errors.Join(o.enrol(ctx, g), o.World().Host(g.host).WriteFile("meshd.yaml", []byte(g.config), 0o644)); err != nil {
		return err
	}
	if err := o.runGateway(ctx, g.host); err != nil || g.grants == "" {
		return err
	}
	_, err := o.Meshd(ctx, preferred, strings.Fields("grants add "+g.host+" "+g.grants)...)
	return err
}

// enrol founds the mesh on the preferred gateway, and has any other gateway join.
func (o *office) enrol(ctx context.Context, g gateway) error {
	flags := []string{"--state", o.StateDir(preferred), "--site", g.site, "--gateway", g.host}
	for prefix := range strings.FieldsSeq(g.prefixes) {
		flags = append(flags, "--prefix", prefix)
	}
	if g.host == preferred {
		_, err := o.Meshd(ctx, preferred, append([]string{"init", "--mesh", "acme"}, flags...)...)
		return err
	}
	ticket, err := o.Meshd(ctx, preferred, append([]string{"ticket"}, flags...)...)
	if err != nil {
		return err
	}
	_, err = o.Join(ctx, g.host, strings.TrimSpace(ticket))
	return err
}

func (o *office) runGateway(ctx context.Context, host string) error {
	if err := o.Run(ctx, host, "--config", "meshd.yaml"); err != nil {
		return err
	}
	return prioritise(o.Process(host))
}

// prioritise lowers the nice value of a daemon, with its threads and children. Real gateways do not share their CPUs
// with Samba or a compiler, and a gateway that gets no CPU for half a second rightly counts as failed.
func prioritise(process *netlab.Process) error {
	if err := syscall.Setpriority(syscall.PRIO_PGRP, process.Pid(), -15); err != nil {
		return fmt.Errorf("set the nice value of a gateway: %w", err)
	}
	return nil
}

// awaitActive waits until both branches route to one gateway of the pair and have the other gateway as the standby,
// and until only the active gateway has the virtual address.
func (o *office) awaitActive(ctx context.Context, active string) error {
	viaActive := func(r core.RouteStatus) bool {
		return r.Prefix == netip.MustParsePrefix(headOfficeLAN) && r.Gateway == active && len(r.Standby) == 1
	}
	return await(ctx, func() error {
		for _, branch := range []string{lima, lagos} {
			status, err := o.Status(ctx, branch)
			if !slices.ContainsFunc(status.Routes, viaActive) {
				return errors.Join(err, fmt.Errorf("%s does not route to %s: %v", branch, active, status.Routes))
			}
		}
		for host, process := range o.keepalived {
			address, err := o.World().Host(host).Run(ctx, "ip", "-o", "address", "show", "to", "10.0.1.1")
			if err != nil || (address != "") != (host == active) {
				return errors.Join(err, fmt.Errorf("the virtual address is not on %s alone", active), meshlab.LogEnd("keepalived", process))
			}
		}
		_, err := o.Meshd(ctx, active, "health", "--prefix", headOfficeLAN)
		return err
	})
}

func (o *office) stopKeepalived(ctx context.Context) error {
	return errors.Join(o.keepalived[standby].Stop(ctx), o.keepalived[preferred].Stop(ctx))
}
