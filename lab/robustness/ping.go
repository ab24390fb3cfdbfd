//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"

	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// ping sends an echo request with the payload of a round, and waits for the reply. The kernel takes the identifier from
// the port of the socket, and computes the checksum (net/ipv4/ping.c).
func (t *traffic) ping(ctx context.Context, p *probe, round int) error {
	conn, err := t.hosts[p.From.Name].dial(ctx, scenario.ICMP, t.nextPort(p), netip.AddrPortFrom(p.Destination(), 1))
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	header := [8]byte{[]byte{byte(ipv4.ICMPTypeEcho), byte(ipv6.ICMPTypeEchoRequest)}[p.Family]}
	message := fmt.Appendf(header[:], payloadFormat, p.id, round)
	if _, err := conn.Write(message); err != nil {
		return err
	}
	_, err = conn.Read(message)
	return err
}
