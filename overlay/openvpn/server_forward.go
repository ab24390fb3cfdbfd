package openvpn

import (
	"fmt"
	"net/netip"
	"slices"
)

// All clients of a Server share one transport and one Device, so each packet must be matched to its client:
//
//	from a client:  transport ─▶ serverReceiver ─▶ the client's link decrypts ─▶ clientDevice filters ─▶ Device
//	to a client:    Device ─▶ readDevice looks up the inner destination ─▶ the client's link encrypts ─▶ transport

// serverReceiver passes the packets that one goroutine of the transport reads to the links of their clients. It collects the
// packets of each client until flush, because the device coalesces only consecutive packets of a flow.
type serverReceiver struct {
	server  *Server
	batch   []linkReceiver // one for each client since the last flush
	last    *link          // the link of the last packet; over TCP, the link of the connection
	scratch []byte         // for decompression
}

func (s *Server) newReceiver() receiver {
	r := &serverReceiver{server: s}
	if s.connection.Framing != FramingNone {
		r.scratch = make([]byte, 0, s.connection.MTU+mtuSlack)
	}
	return r
}

func (r *serverReceiver) drop(reason Reason) { r.server.count.dropped[reason].Add(1) }

func (r *serverReceiver) flush() {
	for i := range r.batch {
		r.batch[i].flush()
		r.batch[i].link = nil
	}
	r.batch = r.batch[:0]
}

// receiverOf returns the receiver of a link in the current batch. The result is valid until the next call.
func (r *serverReceiver) receiverOf(l *link) *linkReceiver {
	for i := range r.batch {
		if r.batch[i].link == l {
			return &r.batch[i]
		}
	}
	n := len(r.batch)
	r.batch = slices.Grow(r.batch, 1)[:n+1] // reuses the memory of earlier batches
	r.batch[n].link = l
	r.batch[n].scratch = r.scratch
	return &r.batch[n]
}

// hangUp ends the session of a TCP connection that has closed.
func (r *serverReceiver) hangUp() {
	if r.last != nil {
		r.last.end(errHangup)
	}
}

func (r *serverReceiver) packet(from path, p []byte) {
	if err := r.dispatch(from, p); err != nil {
		r.drop(reasonOf(err))
		if isProtocolViolation(reasonOf(err)) {
			r.server.transport.reject(from)
		}
	}
}

// dispatch passes a packet to the link of its client. It first removes a wrapped client key of tls-crypt-v2.
func (r *serverReceiver) dispatch(from path, p []byte) error {
	c, err := r.clientOf(from, p)
	if c == nil {
		return err
	}
	r.last = c.link
	if p[0]>>3 != opControlWKc {
		r.receiverOf(c.link).packet(from, p)
		return nil
	}
	// The client's channel has the client's key already, so the copy in this packet is not needed.
	p, _, err = r.server.cfg.CryptV2Key.unwrap(p)
	if err == nil {
		_, err = c.channel.receiveControl(from, p)
	}
	return err
}

// clientOf finds the client of a packet: by peer ID or path for a data packet, and by session ID for a control packet.
// A control packet of an unknown session goes to Server.accept, which may create the client.
// clientOf returns neither a client nor an error for a reset that needs no further handling.
func (r *serverReceiver) clientOf(from path, p []byte) (*client, error) {
	if len(p) < controlHeader { // data packets are longer too
		return nil, ReasonShort
	}
	switch op := p[0] >> 3; op {
	case opDataV1, opDataV2:
		peerID := uint32(noPeerID)
		if op == opDataV2 {
			peerID = peerIDOf(p[1:])
		}
		if c := r.server.clients.ofData(from, peerID); c != nil {
			return c, nil
		}
		return nil, ReasonNoKey
	case opResetClient, opResetWKc, opSoftReset, opControl, opControlWKc, opAck:
		c := r.server.clients.ofSession(sessionID(p[1:controlHeader]))
		switch {
		case c == nil && from.conn != nil && r.last != nil: // a TCP connection has one session
			return nil, ReasonSession
		case c == nil:
			return r.server.accept(from, p)
		// All clients may share the key of control packets, so one client could forge a control packet of another client.
		// Therefore only a data packet moves a client to a new address.
		case c.path() != from:
			return nil, ReasonAddress
		case op == opResetClient || op == opResetWKc: // a late duplicate
			return nil, nil
		}
		return c, nil
	case opResetServer:
		return nil, ReasonRole
	}
	return nil, ReasonOpcode
}

// clientDevice is the device of the server, behind the filter for the packets of one client.
type clientDevice struct {
	Device
	client *client
}

// WritePackets filters and clamps the packets of the client, and passes them to the Device or to other clients.
// It modifies the slice, which linkReceiver permits. An error of the Device stops the whole server, and is not returned.
func (d clientDevice) WritePackets(packets [][]byte) error {
	c := d.client
	var verified netip.Addr
	packets = slices.DeleteFunc(packets, func(p []byte) bool {
		reason := c.filter(p, &verified)
		if reason != 0 {
			c.endpoint.count.dropped[reason].Add(1)
		}
		return reason != 0
	})
	c.clamp(packets)
	if c.server.cfg.Replacement != nil && c.server.settings.Load().ClientToClient {
		packets = c.forwardToClients(packets)
	}
	if len(packets) == 0 {
		return nil
	}
	if err := d.Device.WritePackets(packets); err != nil {
		c.server.stop(fmt.Errorf("write device: %w", err))
	}
	return nil
}

// filter returns why an inner packet of the client is dropped, or 0 if the packet may pass. A client may send only after
// it has its addresses and ServerConfig.Admit has returned, and only from an address that the server routes to the client.
// verified caches the last valid source of the batch, which saves a table lookup for most packets.
func (c *client) filter(p []byte, verified *netip.Addr) Reason {
	if !c.forwards.Load() || !c.admitted.Load() {
		return ReasonNoPeer
	}
	source, destination := addressesOf(p)
	ownsSource := source.IsValid() && (source == *verified || c.server.clients.ofAddress(source) == c)
	if !ownsSource {
		if source.Is6() && (source.IsLinkLocalUnicast() || source.IsUnspecified()) {
			return ReasonLinkLocal
		}
		return ReasonSource
	}
	*verified = source
	// Without ClientToClient, packets for other clients are dropped. A Replacement passes them to the Device, as OpenVPN does.
	if c.server.cfg.Replacement == nil && !c.server.settings.Load().ClientToClient && c.server.isForClient(destination) {
		return ReasonClientToClient
	}
	return 0
}

// clamp lowers the MSS in the TCP SYNs from or to the client (Replacement.MSSFix). The client must have its addresses.
func (c *client) clamp(packets [][]byte) {
	if len(packets) == 0 || c.mss == 0 {
		return
	}
	for _, p := range packets {
		clampMSS(p, c.mss)
	}
}

// send sends inner packets to the client. It drops the packets while the client is not admitted.
func (c *client) send(out *sendBuffer, packets [][]byte) {
	if !c.admitted.Load() {
		c.endpoint.count.dropped[ReasonNoPeer].Add(uint64(len(packets)))
		return
	}
	c.clamp(packets)
	c.endpoint.forward(out, packets)
}

// isForClient reports whether an inner address belongs to a client. Every address of the pool's subnets but the server's
// counts, which also covers the clients of another server that has the same subnets.
func (s *Server) isForClient(a netip.Addr) bool {
	for _, subnet := range [...]netip.Prefix{s.cfg.Pool.Subnet, s.cfg.Pool.Subnet6} {
		if subnet.Contains(a) {
			return a != subnet.Addr().Next()
		}
	}
	return s.clients.ofAddress(a) != nil
}

// addressesOf returns the addresses in an IPv4 (RFC 791) or IPv6 (RFC 8200) header. For other packets they are invalid.
func addressesOf(p []byte) (source, destination netip.Addr) {
	switch {
	case len(p) >= 20 && p[0]>>4 == 4:
		return netip.AddrFrom4([4]byte(p[12:])), netip.AddrFrom4([4]byte(p[16:]))
	case len(p) >= 40 && p[0]>>4 == 6:
		return netip.AddrFrom16([16]byte(p[8:])), netip.AddrFrom16([16]byte(p[24:]))
	}
	return source, destination
}

// readDevice sends the packets of the device to the clients, until the device fails. It groups the packets of each read by
// destination, and sends each group as one batch.
func (s *Server) readDevice() error {
	var out sendBuffer
	return readBatches(s.cfg.Device, s.connection.MTU, &s.count, func(packets [][]byte) {
		for len(packets) > 0 {
			destination, n := groupByFirstDestination(packets)
			if c := s.clients.ofAddress(destination); c != nil {
				c.send(&out, packets[:n])
			} else if s.cfg.Replacement != nil && destination.IsMulticast() {
				for _, c := range s.clients.forwarding() {
					c.send(&out, packets[:n])
				}
			} else {
				s.count.dropped[ReasonNoPeer].Add(uint64(n))
			}
			packets = packets[n:]
		}
	})
}

// groupByFirstDestination moves the n packets that have the destination of the first packet to the front. The packets for
// each destination keep their order.
func groupByFirstDestination(packets [][]byte) (destination netip.Addr, n int) {
	_, destination = addressesOf(packets[0])
	for i, p := range packets {
		if _, to := addressesOf(p); to == destination {
			copy(packets[n+1:i+1], packets[n:i]) // shifts the skipped packets back by one place
			packets[n] = p
			n++
		}
	}
	return destination, n
}
