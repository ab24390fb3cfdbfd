package fw

import (
	"context"
	"errors"
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Watch calls changed once when it begins to listen, after every nftables transaction including our own, and after the
// socket has overflowed. changed must not block. iptables-legacy sends no notifications. Watch returns the error of
// ctx when ctx ends, or the same errors as Open if it cannot receive notifications.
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
			if _, ok := rulesetGenerationOf(m); ok {
				changed()
			}
		}
	}
}
