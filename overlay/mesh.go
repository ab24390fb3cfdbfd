package overlay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
)

// Mesh is a running gateway: this site's end of the network of all sites. All
// its methods are safe for concurrent use.
type Mesh struct {
	parts

	restarts atomic.Bool // Close leaves guards for the next run

	stop   context.CancelFunc
	err    error // valid once stopped is closed
	unlock func() error
	once   sync.Once
}

// Open starts the gateway that Init or Join made and returns when it is ready
// to talk to others; it does not wait until any of them answers. ctx bounds
// Open alone. What Open created is gone again if it returns an error:
// ErrNoState, ErrStateInUse, ErrStateCorrupt, ErrStateExposed, a *GrantError
// for a route that is not granted, ErrUnsupported, an error of the socket (a
// port in use is syscall.EADDRINUSE), os.ErrPermission without the rights to
// make a TUN device.
func Open(ctx context.Context, cfg Config) (*Mesh, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	unlock, err := cfg.Store.Lock()
	if err != nil {
		return nil, err
	}
	m, err := open(ctx, cfg)
	if err != nil {
		return nil, errors.Join(err, unlock())
	}
	m.unlock = unlock
	m.start()
	return m, nil
}

// Close stops the gateway, waits for everything that runs and hands the host
// back as it was found. It may be called more than once; every call returns
// the same.
func (m *Mesh) Close() error {
	m.once.Do(m.stop)
	<-m.stopped
	return m.err
}

// Wait blocks until the mesh has ended and returns why: ErrClosed after Close,
// else the first error that a part could not go on after.
func (m *Mesh) Wait() error {
	<-m.stopped
	if m.err == nil {
		return ErrClosed
	}
	return m.err
}

// Done is closed when the mesh has ended.
func (m *Mesh) Done() <-chan struct{} { return m.stopped }

// Watch returns the changes from now on. The channel is closed when ctx or the
// mesh ends. A reader that falls 256 events behind loses some.
func (m *Mesh) Watch(ctx context.Context) <-chan Event { return m.events.watch(ctx) }

// ended returns ErrClosed once the mesh has ended.
func (p *parts) ended() error { return ended(p.stopped) }

// Status returns a snapshot of what this gateway knows.
func (m *Mesh) Status() Status { return m.overview.status() }

// Ping measures the round trip to a gateway: through the device and WireGuard
// where this host can send an echo, else by a probe on the path. ErrNoPath if
// no path is proven, ErrUnknownGateway, or the error of ctx.
func (m *Mesh) Ping(ctx context.Context, id GatewayID) (PingResult, error) {
	return m.pings.ping(ctx, id)
}

// Matrix asks every gateway for its own measurements and puts them together. A
// gateway that does not answer within 2 s has a row of unknown cells.
func (m *Mesh) Matrix(ctx context.Context) Matrix { return m.survey.matrix(ctx) }

// MatrixHosts asks every gateway what it measures towards hosts behind the
// gateways of the mesh; at most 256.
func (m *Mesh) MatrixHosts(ctx context.Context, hosts []netip.Addr) (HostMatrix, error) {
	return m.survey.hostMatrix(ctx, hosts)
}

// Resolve returns the gateways that a name means: a gateway name, the ID of a
// gateway, or a site, which may have several. ErrUnknownGateway if none.
func (m *Mesh) Resolve(name string) ([]GatewayID, error) { return m.registry.resolve(name) }

// Routes returns the prefixes that this gateway announces.
func (m *Mesh) Routes() []Route { return m.publisher.announces() }

// SetRoutes replaces the announced prefixes: all, or none if one of them is
// not within the grant, which is a *GrantError, or is not a valid set of
// routes. Other sites follow within seconds.
func (m *Mesh) SetRoutes(_ context.Context, routes []Route) error {
	if err := m.ended(); err != nil {
		return err
	}
	return m.publisher.setRoutes(routes)
}

// SetAccept replaces what may be installed from other sites; empty means all
// that is authorised.
func (m *Mesh) SetAccept(accept []netip.Prefix) error {
	if err := m.ended(); err != nil {
		return err
	}
	for _, p := range accept {
		if !p.IsValid() || p != p.Masked() {
			return fmt.Errorf("accept %v: want a prefix without host bits", p)
		}
	}
	m.control.setAccept(accept)
	return nil
}

// Ticket makes a ticket for a new gateway, which this gateway redeems when it
// is used. ErrNotIssuer without an issuing key, an *OverlapError if another
// site holds one of the prefixes. With PortMappingAuto it waits in the first
// seconds after Open until it is known whether the router forwards the port.
func (m *Mesh) Ticket(req TicketRequest) (Ticket, error) {
	if err := m.ended(); err != nil {
		return Ticket{}, err
	}
	i, err := m.Issuer()
	if err != nil {
		return Ticket{}, err
	}
	m.where.awaitMapping(m.stopped)
	t, err := i.issuer.ticket(req, m.self, m.where.endpoints(), m.self.now())
	if err == nil {
		m.decided(EventTicket, t.Gateway(), t.Site(), "%.4x made, for %v", t.t.ID[:], t.Prefixes())
		m.fellows.changed()
	}
	return t, err
}

// Trust adds issuers, replaces the authority, and tells what was decided.
func (m *Mesh) Trust() *Trust { return m.trust }

// Issuer shows and takes back what this gateway has given away. ErrNotIssuer without an issuing
// key. It asks the other issuers first, for up to two seconds.
func (m *Mesh) Issuer() (*Issuer, error) {
	i := m.courier.issuer()
	if i == nil {
		return nil, ErrNotIssuer
	}
	if m.ended() == nil {
		m.fellows.pull(context.Background())
	}
	return &Issuer{m.fellows, i, m.stopped}, nil
}

// TestBed is for experiments that must feel distance.
func (m *Mesh) TestBed() *TestBed { return &TestBed{m.impairer, m.survey} }

// WidenGrant lets a member that this gateway certified announce more. The wider
// grant is on disk before it returns; nothing that was granted is taken away.
// The member, which may be this gateway, is told and fetches a certificate of
// the next generation, without an interruption; if it cannot be reached that is
// Widened.Pending and no error. ctx bounds telling it.
//
// Errors: ErrNotIssuer without an issuing key, ErrUnknownGateway if the member
// was not certified here, an *OverlapError if another site holds a prefix, or
// what is wrong with the request.
func (m *Mesh) WidenGrant(ctx context.Context, req WidenRequest) (Widened, error) {
	if err := m.ended(); err != nil {
		return Widened{}, err
	}
	m.fellows.pull(ctx)
	defer m.fellows.changed()
	return m.courier.widenGrant(ctx, req)
}

// DialContext connects through the mesh. The host of address is a gateway's
// name, a site's, whose first gateway that is up it means, or an address: the
// overlay address of a gateway, or one behind it. It needs DeviceNetstack: else
// ErrUnsupported, since the host's own sockets do it.
//
// After Open it waits until the gateway is reached, for ten seconds at most.
// Errors are *net.OpError. In it is an *UnreachableError, which is also the
// error of ctx, where no gateway has the host, or the one that has it does not
// answer; else a syscall.Errno, such as ECONNREFUSED.
func (m *Mesh) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return m.dialler.dial(ctx, network, address)
}

// WaitReachable waits until packets get to a gateway: one of that name, any of
// that site, or the one that has that address. It needs no network stack. The
// error is an *UnreachableError, which is also the error of ctx, or ErrClosed.
func (m *Mesh) WaitReachable(ctx context.Context, host string) error {
	return m.dialler.waitReachable(ctx, host)
}

// Listen listens for TCP connections from the mesh, on the overlay address
// unless address names another. Errors as DialContext.
func (m *Mesh) Listen(network, address string) (net.Listener, error) {
	return m.dialler.listen(network, address)
}

// ListenPacket listens for UDP datagrams from the mesh, as Listen.
func (m *Mesh) ListenPacket(network, address string) (net.PacketConn, error) {
	return m.dialler.listenPacket(network, address)
}

// CheckLANRoutes reports every reason why this host cannot have the routes now,
// joined: a next hop that it is in no network with, a prefix that it has or
// routes elsewhere itself. Nothing changes. Returns ErrUnsupported without
// DeviceTUN unless there are none, and ErrClosed.
func (m *Mesh) CheckLANRoutes(routes []LANRoute) error {
	if err := m.ended(); err != nil {
		return err
	}
	return m.control.checkLANRoutes(routes)
}

// SetLANRoutes replaces the routes through hosts of the LANs: all, or none if
// one is not valid in itself, given twice, or not within the grant, which is a
// *GrantError. The host follows within a second, and repairs what others change;
// what it refuses shows as a warning in Status. Close takes the routes away.
// Returns ErrUnsupported without DeviceTUN unless there are none, and ErrClosed.
func (m *Mesh) SetLANRoutes(routes []LANRoute) error {
	if err := m.ended(); err != nil {
		return err
	}
	return m.control.setLANRoutes(routes)
}

// LANRoutes returns the routes through hosts of the LANs.
func (m *Mesh) LANRoutes() []LANRoute { return m.control.lanRoutes() }

// SetAttachments replaces the attached interfaces: all, or none if one of them
// is not valid in itself. The host follows within a second: addresses, routes,
// forwarding between the interface, the overlay and the LANs, and rules that
// let a router send into the overlay, to other attachments and to what this
// gateway announces, and nowhere else. What the host refuses shows as a warning
// in Status. The interfaces themselves stay; Close takes all the rest away.
// Returns ErrUnsupported without DeviceTUN, and ErrClosed.
func (m *Mesh) SetAttachments(list []Attachment) error {
	if err := m.ended(); err != nil {
		return err
	}
	return m.control.attach(list, m.cfg.Interface)
}

// Carrier returns the name of the gateway to which other sites send a prefix that this
// one announces: the best of those of its site that answer, as the others choose. It
// is another one also while no gateway of another site answers here, and for some
// seconds after a start that follows a crash. Empty for other prefixes.
func (m *Mesh) Carrier(prefix netip.Prefix) string { return m.siblings.carrier(prefix) }

// SetDrained lets the other gateways of this site carry all that this one announces, or ends
// that. It lasts over restarts. This gateway goes on passing what it is given, and carries
// again if nobody else can. It returns when all gateways that answer know it.
//
// Errors: ErrNoStandby, and nothing has changed; ErrNoPath if it is in effect and somebody
// could not be told, who hears of it from others; what the store reports; ErrClosed.
func (m *Mesh) SetDrained(ctx context.Context, drained bool) error {
	if err := m.ended(); err != nil {
		return err
	}
	return m.siblings.setDrained(ctx, drained)
}

// CloseToRestart is Close for a gateway that starts again at once, as for an
// update. Until then, packets of this host and its LANs for the other sites are
// answered with "unreachable" instead of following the default route, in clear;
// everything else is handed back. A reboot ends that too, and so does Close of the
// next run. A mesh that ends by itself, because of an error, leaves the host in the
// same way. Without DeviceTUN it is Close.
func (m *Mesh) CloseToRestart() error {
	m.restarts.Store(true)
	return m.Close()
}
