package fw

import (
	"context"
	"errors"
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Watch calls changed once as soon as it listens, and then after every transaction of nftables, our
// own included, and after messages were lost because there were too many. changed must not block. The
// old iptables interface sends no notifications. Watch returns when ctx ends, with its error, or with
// those of Open if the kernel does not tell.
func Watch(ctx context.Context, changed func()) error {
	c, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return fmt.Errorf("firewall: watch: %w", kernelError(err))
	}
	defer func() { _ = c.Close() }()
	if err := c.JoinGroup(unix.NFNLGRP_NFTABLES); err != nil {
		return fmt.Errorf("firewall: watch: %w", kernelError(err))
	}
	defer context.AfterFunc(ctx, func() { _ = c.Close() })() // ends Receive
	changed()
	for {
		messages, err := c.Receive()
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, unix.ENOBUFS):
			changed()
			continue
		case transient(err):
			continue
		case err != nil:
			return fmt.Errorf("firewall: watch: %w", kernelError(err))
		}
		for _, m := range messages {
			if _, ok := generationOf(m); ok {
				changed()
			}
		}
	}
}
