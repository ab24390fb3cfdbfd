//go:build linux

package main

import (
	"context"
	"fmt"
	"time"
)

// outsideHost is an unused address of the underlay.
const outsideHost = "198.18.0.200"

// forwarded measures the time for a small packet that the gateway of site 1 forwards past the tunnel. The kernel
// forwards the packet within the sender's system call. The underlay floods the frame, and the other gateway drops it
// before netfilter because of its MAC address.
func (b bed) forwarded(ctx context.Context, duration time.Duration, s *sample) error {
	gateway := sides()[0]
	if err := runAll(ctx, b.world, gateway.host, "ip neighbour replace "+outsideHost+" lladdr 02:00:00:00:ff:fe dev eth0"); err != nil {
		return err
	}
	conn, err := b.world.Host(near).Dial(ctx, "udp", outsideHost+":9")
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	before, err := b.usageOf(gateway.far.host)
	if err != nil {
		return err
	}
	sent := 0
	for packet := make([]byte, smallSize); sent == 0 || time.Since(before.at) < duration; sent++ {
		if _, err := conn.Write(packet); err != nil {
			return fmt.Errorf("send past the tunnel: %w", err)
		}
	}
	after, err := b.usageOf(gateway.far.host)
	if err != nil {
		return err
	}
	if arrived := int(after.packets - before.packets); arrived < sent-sent/100 {
		return fmt.Errorf("%s has forwarded %d of %d packets past the tunnel", gateway.host, arrived, sent)
	}
	s.perForwarded = after.at.Sub(before.at) / time.Duration(sent)
	return nil
}
