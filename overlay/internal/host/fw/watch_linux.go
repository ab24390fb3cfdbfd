package fw

import (
	"context"
	"errors"
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Watch calls changed once when it begins to listen, after every nftables transaction, and after the socket has overflowed.
// own says that only this Firewall has changed the ruleset. changed must not block. iptables-legacy sends no notifications.
// Watch returns the error of ctx when ctx ends, or the same errors as Open if it cannot receive notifications.
func (f *Firewall) Watch(ctx context.Context, changed func(own bool)) error {
	c, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return fmt.Errorf("firewall: watch: %w", kernelError(err))
	}
	defer func() { _ = c.Close() }()
	if err := c.JoinGroup(unix.NFNLGRP_NFTABLES); err != nil {
		return fmt.Errorf("firewall: watch: %w", kernelError(err))
	}
	defer context.AfterFunc(ctx, func() { _ = c.Close() })() // ends Receive
	changed(false)
	for {
		messages, err := c.Receive()
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, unix.ENOBUFS):
			changed(false)
			continue
		case transient(err):
			continue
		case err != nil:
			return fmt.Errorf("firewall: watch: %w", kernelError(err))
		}
		for _, m := range messages {
			if id, ok := rulesetGenerationOf(m); ok {
				changed(f.hasCommitted(id))
			}
		}
	}
}

// hasCommitted reports whether this Firewall has counted the transaction with a generation ID as its own. If another process's
// transaction has come in between, the count is too low, and so the answer for the last of the transactions is false.
func (f *Firewall) hasCommitted(id uint32) bool {
	f.lock()
	defer f.unlock()
	s := &f.snapshot
	return s.rules != nil && id-s.read-1 < s.id-s.read // the IDs wrap around
}
