package hostnet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// watchGroups are the kernel's notifications about everything that Apply and
// Facts look at; netconf is about forwarding.
var watchGroups = []uint{
	unix.RTNLGRP_LINK,
	unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
	unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
	unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF,
	unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE,
	unix.RTNLGRP_NEXTHOP,
}

// maxDatagram is above the kernel's largest notification (NLMSG_GOODSIZE).
const maxDatagram = 1 << 16

// watchPause is how long Watch waits before it subscribes again after an error.
const watchPause = time.Second

// Watch calls changed once as soon as it listens, and then after every change of interfaces,
// addresses, routes and forwarding settings, those by Apply included, and after changes were lost
// because there were too many. Changes of routes that Facts does not read are passed over. changed
// must not block; it should do no more than mark the state as to be looked at. Watch returns when ctx
// ends, with its error, or when the Host is closed, with ErrClosed; after any other error it
// subscribes again.
func (h *Host) Watch(ctx context.Context, changed func()) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	wg.Go(func() { // ends with ctx, which ends when Watch returns
		select {
		case <-h.closed:
			cancel(ErrClosed)
		case <-ctx.Done():
		}
	})
	for {
		err := h.listen(ctx, changed)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		h.log.Warn("netlink notifications lost, subscribing again", "err", err)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(watchPause):
		}
	}
}

// subscribe returns a non-blocking socket that receives watchGroups.
func subscribe() (int, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return 0, fmt.Errorf("open netlink: %w", err)
	}
	all := &unix.SockaddrNetlink{Family: unix.AF_NETLINK}
	for _, group := range watchGroups {
		all.Groups |= 1 << (group - 1)
	}
	if err := unix.Bind(fd, all); err != nil {
		return 0, errors.Join(fmt.Errorf("bind netlink: %w", err), unix.Close(fd))
	}
	return fd, nil
}

// listen calls changed for what the kernel tells until ctx ends or the socket
// fails for good.
func (h *Host) listen(ctx context.Context, changed func()) error {
	fd, err := subscribe()
	if err != nil {
		return err
	}
	socket := os.NewFile(uintptr(fd), "netlink")
	defer func() { _ = socket.Close() }() // nothing is written to it
	defer context.AfterFunc(ctx, func() { _ = socket.Close() })()
	changed()
	for b := make([]byte, maxDatagram); ; {
		n, err := socket.Read(b)
		switch {
		case err == nil && !h.routes.matters(b[:n]):
			h.routes.poll()
		case err == nil, errors.Is(err, unix.ENOBUFS): // then some were lost; the socket goes on
			changed()
		case !transient(err):
			return err
		}
	}
}

// matters reports whether one of the messages is about something that Facts reads.
func (m *mirror) matters(b []byte) bool {
	for message := range messages(b) {
		switch message.kind {
		case unix.RTM_NEWNEXTHOP: // the routes that use it are reported too
		case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
			if r, ok := parseRoute(message.body); ok && (r.protocol == RouteProtocol || m.reads(r)) || isPolicyDefault(message.body) {
				return true
			}
		default:
			return true
		}
	}
	return false
}

// isPolicyDefault reports whether a struct rtmsg (rtnetlink(7)) describes a foreign default route, or a half of such a
// route, outside of the main table.
func isPolicyDefault(body []byte) bool {
	const (
		lengthAt   = 1
		tableAt    = 4
		protocolAt = 5
	)
	return len(body) >= unix.SizeofRtMsg && body[lengthAt] <= 1 && body[tableAt] != unix.RT_TABLE_MAIN && body[protocolAt] != RouteProtocol
}
