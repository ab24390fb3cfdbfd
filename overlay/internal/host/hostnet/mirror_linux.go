package hostnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
)

const (
	// mirrorAge is how long a listing is kept current by notifications alone. It bounds the effect of a change that
	// the kernel does not report.
	mirrorAge = time.Minute
	// mirrorBuffer is the socket's receive buffer, enough for some thousand notifications.
	mirrorBuffer = 4 << 20
)

// mirror is a copy of the main routing table. The kernel queues a notification before the change returns, so the copy
// is current once the socket is empty, and a change costs the same in a table of any size. Where the effect of a
// notification is not certain, the table is listed again. The zero value is ready. Safe for concurrent use.
type mirror struct {
	scope atomic.Pointer[lpm.Set] // see Host.SetScope; nil: empty

	mu      sync.Mutex // guards all below
	socket  int
	buffer  []byte    // nil: socket is not open
	listed  time.Time // zero: the copy is stale
	names   map[int]string
	foreign RouteTable
	twice   map[routeKey]bool       // keys of several routes, as after `ip route append`
	own     map[int][]netlink.Route // with RouteProtocol, by family; no entry: not listed since they changed
	scoped  []netip.Prefix          // the content of scope
}

// SetScope names the prefixes of the mesh. Of the routes of BGP daemons, which may be a million, Facts has only those
// that overlap one of them, and default routes.
func (h *Host) SetScope(prefixes []netip.Prefix) {
	m := h.routes
	m.mu.Lock()
	defer m.mu.Unlock()
	if slices.Equal(prefixes, m.scoped) {
		return
	}
	m.scoped = slices.Clone(prefixes)
	scope := new(lpm.Set)
	for _, p := range prefixes {
		scope.Insert(p)
	}
	if before := m.scope.Swap(scope); before == nil || !before.Equal(scope) {
		m.listed = time.Time{}
	}
}

// reads reports whether a foreign route belongs into the copy.
func (m *mirror) reads(r routeMessage) bool {
	if slices.Contains(interiorProtocols, r.protocol) {
		return true
	}
	scope := m.scope.Load()
	return isDynamic(r.protocol) && (r.prefix.Bits() == 0 || scope != nil && scope.OverlapsPrefix(r.prefix))
}

// current returns the routes without RouteProtocol.
func (m *mirror) current() (RouteTable, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	err := m.update()
	return m.foreign, err
}

// marked returns the routes with RouteProtocol: those of all gateways and attachments on this host.
func (m *mirror) marked(family int) ([]netlink.Route, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.update(); err != nil {
		return nil, err
	}
	if _, ok := m.own[family]; !ok {
		routes, err := listMarked(family)
		if err != nil {
			return nil, err
		}
		m.own[family] = routes
	}
	return slices.Clone(m.own[family]), nil
}

func (m *mirror) update() error {
	if m.buffer == nil {
		socket, err := subscribe()
		if err != nil {
			return err
		}
		if unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, mirrorBuffer) != nil { // in a user namespace
			_ = unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_RCVBUF, mirrorBuffer) // an overrun only costs a listing
		}
		m.socket, m.buffer = socket, make([]byte, maxDatagram)
	}
	if m.drain(); !m.listed.IsZero() && time.Since(m.listed) < mirrorAge {
		return nil
	}
	if err := m.list(); err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	return nil
}

// poll keeps the socket from overrunning while no route changes that matters. It does not wait.
func (m *mirror) poll() {
	if !m.mu.TryLock() {
		return
	}
	defer m.mu.Unlock()
	if m.buffer != nil {
		m.drain()
	}
}

// drain applies the notifications that are queued.
func (m *mirror) drain() {
	for {
		n, err := unix.Read(m.socket, m.buffer)
		switch {
		case err == nil:
		case errors.Is(err, unix.EAGAIN):
			return
		case transient(err): // some were lost
			m.listed = time.Time{}
			continue
		default:
			m.listed = time.Time{}
			return
		}
		for message := range messages(m.buffer[:n]) {
			if !m.listed.IsZero() && !m.apply(message) {
				m.listed = time.Time{}
			}
		}
	}
}

// apply reports whether the copy is still right. It is idempotent, because a listing may have the change already.
func (m *mirror) apply(message netlinkMessage) bool {
	switch message.kind {
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_DELADDR, unix.RTM_DELNEXTHOP, unix.NLMSG_ERROR:
		return false // IPv4 routes go with these without a notification (fib_flush in net/ipv4/fib_frontend.c)
	case unix.RTM_NEWNETCONF:
		return false // ignore_routes_with_linkdown sets RTNH_F_DEAD only in listings (fib_nexthop_info in net/ipv4/fib_semantics.c)
	default:
		return true
	}
	r, ok := parseRoute(message.body)
	if !ok {
		return true
	}
	replaces := message.kind == unix.RTM_NEWROUTE && message.flags&unix.NLM_F_REPLACE != 0
	if r.protocol == RouteProtocol || replaces && (r.metric%(1<<distanceShift) == RouteMetric || r.metric >= guardMetrics) {
		clear(m.own)
	}
	all := m.foreign.to(r.prefix)
	had := slices.DeleteFunc(slices.Clone(all), func(o HostRoute) bool { return o.Metric != r.metric })
	if !m.reads(r) {
		return !replaces || len(had) == 0
	}
	routes := r.routes(m.names)
	if m.twice[r.routeKey] || !replaces && len(had) > 0 && !slices.Equal(had, routes) {
		return false
	}
	all = slices.DeleteFunc(slices.Clone(all), func(o HostRoute) bool { return o.Metric == r.metric })
	if message.kind == unix.RTM_NEWROUTE {
		all = append(all, routes...)
	}
	m.foreign = m.foreign.replace(r.prefix, all)
	return true
}

// list reads the whole table.
func (m *mirror) list() error {
	m.listed = time.Time{}
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer handle.Close()
	// The kernel reports a deleted address before it deletes the routes, and a listing takes no lock. A change does.
	_ = changeNothing(handle)
	links, err := retry(handle.LinkList)
	if err != nil {
		return err
	}
	m.names = make(map[int]string, len(links))
	for _, l := range links {
		m.names[l.Attrs().Index] = l.Attrs().Name
	}
	m.twice, m.own = make(map[routeKey]bool), make(map[int][]netlink.Route)
	var all []HostRoute
	for _, family := range families {
		routes, err := retry(func() ([]HostRoute, error) { return m.listFamily(family) })
		if err != nil && !errors.Is(err, unix.ENOENT) { // the table has no route yet
			return err
		}
		all = append(all, routes...)
	}
	m.foreign, m.listed = NewRouteTable(all...), time.Now()
	return nil
}

func (m *mirror) listFamily(family int) (routes []HostRoute, err error) {
	socket, err := nl.Subscribe(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	_ = unix.SetsockoptInt(socket.GetFd(), unix.SOL_NETLINK, unix.NETLINK_GET_STRICT_CHK, 1) // see listTable
	request := nl.NewNetlinkRequest(unix.RTM_GETROUTE, unix.NLM_F_DUMP)
	request.Sockets = map[int]*nl.SocketHandle{unix.NETLINK_ROUTE: {Socket: socket}}
	request.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{Family: uint8(family), Table: unix.RT_TABLE_MAIN}})
	seen := make(map[routeKey]bool)
	err = request.ExecuteIter(unix.NETLINK_ROUTE, unix.RTM_NEWROUTE, func(b []byte) bool {
		if r, ok := parseRoute(b); ok && int(b[0]) == family && m.reads(r) {
			if seen[r.routeKey] {
				m.twice[r.routeKey] = true
			}
			seen[r.routeKey], routes = true, append(routes, r.routes(m.names)...)
		}
		return true
	})
	return routes, err
}

func (m *mirror) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.buffer != nil {
		_ = unix.Close(m.socket) // nothing is written to it
	}
	m.buffer, m.listed = nil, time.Time{}
}
