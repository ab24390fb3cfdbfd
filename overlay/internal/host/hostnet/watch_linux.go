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

// Watch calls changed after every change of interfaces, addresses, routes and forwarding settings, including the changes
// by Apply. It also calls changed as soon as it has subscribed, and after the socket has dropped notifications.
// It ignores changes of routes that Facts does not read, and the overlay routes and guard routes that this gateway adds.
// changed must not block; it should only schedule a new look at the state.
//
// Watch returns the error of ctx when ctx ends, and ErrClosed when the Host is closed. After any other error, it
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

// listen subscribes to the kernel's notifications, and calls changed for the relevant ones. It returns when ctx ends or
// the socket fails permanently.
func (h *Host) listen(ctx context.Context, changed func()) error {
	fd, err := subscribe()
	if err != nil {
		return err
	}
	socket := os.NewFile(uintptr(fd), "netlink")
	defer func() { _ = socket.Close() }()                         // nothing is written to it
	stop := context.AfterFunc(ctx, func() { _ = socket.Close() }) // interrupts Read
	defer stop()
	changed()
	for b := make([]byte, maxDatagram); ; {
		n, err := socket.Read(b)
		switch {
		// An irrelevant change makes no caller read the mirror, whose own socket would overrun unless it is emptied here.
		case err == nil && !h.routes.isRelevant(b[:n]):
			h.routes.poll()
		case err == nil, errors.Is(err, unix.ENOBUFS): // after ENOBUFS notifications are lost, but the socket still works
			changed()
		case !transient(err):
			return err
		}
	}
}

// isRelevant reports whether a netlink datagram has a message about something that Facts reads.
func (m *mirror) isRelevant(b []byte) bool {
	for message := range messages(b) {
		switch message.kind {
		case unix.RTM_NEWNEXTHOP: // ignored, because the kernel also reports the routes that use the next hop
		case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
			r, inMainTable := parseRoute(message.body)
			isRead := inMainTable && (r.protocol == RouteProtocol || m.includes(r))
			if isRead && !m.isOwnAddition(message, r) || isPolicyDefault(message.body) {
				return true
			}
		default:
			return true
		}
	}
	return false
}

// isOwnAddition reports whether a message announces a new guard route, or a new route that Apply has planned. Such a route
// changes no Facts, and a join would otherwise compare the whole host once more for each of them.
func (m *mirror) isOwnAddition(message netlinkMessage, r routeMessage) bool {
	isAddition := message.kind == unix.RTM_NEWROUTE && message.flags&unix.NLM_F_REPLACE == 0
	if !isAddition || r.protocol != RouteProtocol {
		return false
	}
	planned := m.planned.Load()
	isPlanned := planned != nil && (*planned)[r.routeKey]
	isGuard := r.kind == unix.RTN_UNREACHABLE && r.metric >= minGuardMetric
	return isPlanned || isGuard
}

// isPolicyDefault reports whether a struct rtmsg (rtnetlink(7)) describes a foreign default route outside of the main table.
// As in Facts, a short prefix such as 0.0.0.0/1 or 2000::/3 counts as a default route.
func isPolicyDefault(body []byte) bool {
	const (
		lengthAt   = 1
		tableAt    = 4
		protocolAt = 5
	)
	if len(body) < unix.SizeofRtMsg {
		return false
	}
	return body[lengthAt] < minSpecificBits && body[tableAt] != unix.RT_TABLE_MAIN && body[protocolAt] != RouteProtocol
}
