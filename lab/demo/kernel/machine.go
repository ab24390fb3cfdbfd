package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// machine is a guest of QEMU in the place of the gateway of a site.
type machine struct {
	site   string
	number int
	module bool // its kernel has WireGuard

	lan  *netlab.Host // from where it is given commands
	qemu *netlab.Process
}

// cables gives the two networks of a gateway's namespace to a guest.
const cables = `for link in wan0 lan0; do
	ip address flush dev $link
	ip tuntap add tap-$link mode tap
	ip link add br-$link up type bridge
	ip link set $link master br-$link
	ip link set tap-$link up master br-$link
done`

// life is all that a guest does by itself: a shell for each connection from its LAN, which is
// inside the laboratory.
const life = `ip address add 203.0.113.%[1]d/24 dev eth0; ip link set eth0 up
ip address add 10.0.%[1]d.1/24 dev eth1; ip link set eth1 up
nc -ll -p 23 -e /bin/bash & sleep 1; echo ready; wait`

func (m *machine) boot(ctx context.Context, w *netlab.World, meshd string) error {
	place := w.Host("gw-" + m.site)
	if _, err := place.Run(ctx, "sh", "-ec", cables); err != nil {
		return err
	}
	guest, err := filepath.Abs(".ci/guest")
	if err != nil {
		return err
	}
	args := []string{"TMPDIR=" + place.Dir(), guest, "-p", "ip", "-p", "nft", "-f", meshd + ":/bin/meshd", "-n", "tap-wan0", "-n", "tap-lan0"}
	if !m.module {
		args = append(args, "-w", "wireguard")
	}
	m.lan = w.Host(m.site)
	if m.qemu, err = place.Start(ctx, "env", append(args, fmt.Sprintf(life, m.number))...); err != nil {
		return err
	}
	return m.qemu.WaitLog(ctx, "ready")
}

// run runs commands up to the first that fails, and returns what they print.
func (m *machine) run(ctx context.Context, commands string) (string, error) {
	conn, err := m.lan.Dial(ctx, "tcp", fmt.Sprintf("10.0.%d.1:23", m.number))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // the reader reports it
	fmt.Fprintf(conn, "(set -e; %s\n) </dev/null 2>&1; echo status $?; exit\n", commands)
	output, err := io.ReadAll(conn)
	text, ok := strings.CutSuffix(string(output), "status 0\n")
	if !ok {
		return "", errors.Join(err, fmt.Errorf("%s: %s", m.site, text))
	}
	return text, nil
}
