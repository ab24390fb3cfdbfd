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

// mirror is a copy of the main routing table. It lists the table once, and then applies the kernel's notifications, so
// that a change costs the same in a table of any size. The kernel queues a notification before the change returns,
// so the copy is current once the socket is empty. If the effect of a notification is not certain, the mirror lists the
// table again.
//
// The mirror has no goroutine: each reader first brings the copy up to date. The zero value is ready. Safe for concurrent use.
type mirror struct {
	scope   atomic.Pointer[lpm.Set]           // the prefixes of Host.SetScope; nil means none
	planned atomic.Pointer[map[routeKey]bool] // the routes into the overlay of the last Apply; nil means none

	mu            sync.Mutex              // guards all below
	socket        int                     // receives the notifications
	buffer        []byte                  // for reads from socket; nil while the socket is not open
	listed        time.Time               // when the table was listed; zero if the copy is stale
	names         map[int]string          // the interface names by index
	foreign       RouteTable              // the routes for which includes is true
	duplicateKeys map[routeKey]bool       // the keys that several routes share, as after `ip route append`
	own           map[int][]netlink.Route // a cache of the routes with RouteProtocol, by family; cleared when such a route changes
	scoped        []netip.Prefix          // the last argument of Host.SetScope
}

// SetScope names the prefixes of the mesh. A BGP daemon may have a million routes, so Facts includes only its
// default routes and the routes that overlap these prefixes.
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

// includes reports whether a foreign route belongs in the copy. The copy has all routes of interiorProtocols, such as
// static, DHCP and OSPF. Other routing daemons may have a full BGP table, so the copy has only their default routes and
// their routes that overlap the mesh. The copy has no route of any other protocol, and none with RouteProtocol.
func (m *mirror) includes(r routeMessage) bool {
	if slices.Contains(interiorProtocols, r.protocol) {
		return true
	}
	if !isDynamic(r.protocol) {
		return false
	}
	if r.prefix.Bits() == 0 {
		return true
	}
	scope := m.scope.Load()
	return scope != nil && scope.OverlapsPrefix(r.prefix)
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

// update makes the copy current. It subscribes on first use, applies the queued notifications, and lists the table if
// the copy is stale or too old. The caller holds mu.
func (m *mirror) update() error {
	if m.buffer == nil {
		socket, err := subscribe()
		if err != nil {
			return err
		}
		if unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, mirrorBuffer) != nil { // refused in a user namespace
			_ = unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_RCVBUF, mirrorBuffer) // an overrun only costs a listing
		}
		m.socket = socket
		m.buffer = make([]byte, maxDatagram)
	}
	m.drain()
	if !m.listed.IsZero() && time.Since(m.listed) < mirrorAge {
		return nil
	}
	if err := m.list(); err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	return nil
}

// poll applies the queued notifications, unless another goroutine holds the lock. Watch calls it for irrelevant route
// changes, which make no caller read the copy, and would therefore overrun the socket.
func (m *mirror) poll() {
	if !m.mu.TryLock() {
		return
	}
	defer m.mu.Unlock()
	if m.buffer != nil {
		m.drain()
	}
}

// drain applies the queued notifications. It marks the copy as stale if a notification is lost or cannot be applied.
func (m *mirror) drain() {
	for {
		n, err := unix.Read(m.socket, m.buffer)
		switch {
		case err == nil: // the messages are applied below
		case errors.Is(err, unix.EAGAIN): // the queue is empty
			return
		case transient(err): // notifications were lost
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

// apply updates the copy with one notification. It returns false if the table has to be listed again.
// apply is idempotent, because the last listing may already include the change.
func (m *mirror) apply(message netlinkMessage) bool {
	switch message.kind {
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE: // handled below
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_DELADDR, unix.RTM_DELNEXTHOP, unix.NLMSG_ERROR:
		return false // the kernel may flush IPv4 routes without a notification (fib_flush in net/ipv4/fib_frontend.c)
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
	// The cache of our own routes is outdated if one of them has changed, or if a foreign route may have replaced one.
	// Our metrics are RouteMetric with any distance in the top byte, and the metrics of guard routes.
	hasOurMetric := r.metric%(1<<distanceShift) == RouteMetric || r.metric >= minGuardMetric
	mayReplaceOurs := replaces && hasOurMetric
	if r.protocol == RouteProtocol || mayReplaceOurs {
		clear(m.own)
	}
	// The kernel identifies a route by its key: the prefix and the metric.
	all := m.foreign.exact(r.prefix)
	sameKey := slices.DeleteFunc(slices.Clone(all), func(o HostRoute) bool { return o.Metric != r.metric })
	if !m.includes(r) {
		return !replaces || len(sameKey) == 0 // otherwise the excluded route may have replaced a route of the copy
	}
	routes := r.routes(m.names)
	// If several routes or next hops share a key, the notification does not show which of them remain.
	differsFromCopy := !replaces && len(sameKey) > 0 && !slices.Equal(sameKey, routes)
	if m.duplicateKeys[r.routeKey] || differsFromCopy {
		return false
	}
	// The notification describes the only route with this key, so it replaces or deletes that route in the copy.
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
	// The kernel reports a deleted address before it deletes the routes, and a listing does not wait for the RTNL lock.
	// changeNothing waits for that lock, so the deletion is complete afterwards. The request always fails.
	_ = changeNothing(handle)
	links, err := retry(handle.LinkList)
	if err != nil {
		return err
	}
	m.names = make(map[int]string, len(links))
	for _, l := range links {
		m.names[l.Attrs().Index] = l.Attrs().Name
	}
	m.duplicateKeys = make(map[routeKey]bool)
	m.own = make(map[int][]netlink.Route)
	var all []HostRoute
	for _, family := range families {
		routes, err := retry(func() ([]HostRoute, error) { return m.listFamily(family) })
		if err != nil && !errors.Is(err, unix.ENOENT) { // the table has no route yet
			return err
		}
		all = append(all, routes...)
	}
	m.foreign = NewRouteTable(all...)
	m.listed = time.Now()
	return nil
}

// listFamily dumps the main table of one family, and returns the routes that belong in the copy. It also fills duplicateKeys.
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
		// b[0] is the family of the route (rtm_family).
		if r, ok := parseRoute(b); ok && int(b[0]) == family && m.includes(r) {
			if seen[r.routeKey] {
				m.duplicateKeys[r.routeKey] = true
			}
			seen[r.routeKey] = true
			routes = append(routes, r.routes(m.names)...)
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
	m.buffer = nil
	m.listed = time.Time{}
}
