package attach

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// preflight returns an *Error for the first new link that is known not to start. It runs before the links in gone stop.
//
// A rollback cannot start a server whose files are unreadable. Nor can it restore the routes that the host had through
// the interface of a server or a tunnel in place, so the ports and interface names are checked before such a link stops.
func preflight(added []spec, gone []link) error {
	if err := checkFiles(added...); err != nil {
		return err
	}
	isInPlace := func(l link) bool {
		o := l.spec().openVPN
		return o != nil && o.Original() != nil
	}
	if !slices.ContainsFunc(gone, isInPlace) {
		return nil
	}
	for _, w := range added {
		if err := errors.Join(checkInterface(w, gone), checkSocket(w, gone)); err != nil {
			if w.openVPN == nil {
				return &Error{"wireguard", w.peers[0].Name, err}
			}
			return &Error{"openvpn", w.openVPN.Name, err}
		}
	}
	return nil
}

// checkFiles returns an *Error for the first entry whose OpenVPN file is refused, or for a server whose CRL cannot be read.
func checkFiles(specs ...spec) error {
	for _, w := range specs {
		o := w.openVPN
		switch {
		case o == nil:
		case o.End != nil && o.End.Fault != "":
			return &Error{"openvpn", o.Name, errors.New(o.End.Fault)}
		case o.Server != nil && o.Server.Fault != "":
			return &Error{"openvpn", o.Name, errors.New(o.Server.Fault)}
		case o.Server != nil:
			if _, err := o.ReadCRLs(); err != nil {
				return &Error{"openvpn", o.Name, err}
			}
		}
	}
	return nil
}

// checkInterface fails if the interface of w exists, and belongs to none of the links in gone.
func checkInterface(w spec, gone []link) error {
	name := w.device()
	frees := func(l link) bool {
		a, _, _ := l.attachment()
		return a.Interface == name
	}
	if _, err := net.InterfaceByName(name); err == nil && !slices.ContainsFunc(gone, frees) {
		return fmt.Errorf("interface %s: %w", name, os.ErrExist)
	}
	return nil
}

// checkSocket binds the local address of w for a moment. If a link in gone has the port, it checks only the address.
func checkSocket(w spec, gone []link) error {
	transport, local := w.socket()
	frees := func(l link) bool {
		t, held := l.spec().socket()
		return (t == openvpn.UDP) == (transport == openvpn.UDP) && held.Port() == local.Port()
	}
	if slices.ContainsFunc(gone, frees) {
		local = netip.AddrPortFrom(local.Addr(), 0)
	}
	var socket io.Closer
	var err error
	switch transport {
	case openvpn.TCPConnect: // the endpoint binds only when it connects
		return nil
	case openvpn.TCPListen:
		socket, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(local))
	default:
		socket, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(local))
	}
	if err != nil {
		return err
	}
	return socket.Close()
}

// socket returns the transport and the local address of a link.
func (w spec) socket() (openvpn.Transport, netip.AddrPort) {
	if w.openVPN != nil {
		return w.openVPN.Transport, w.openVPN.Listen
	}
	return openvpn.UDP, netip.AddrPortFrom(netip.Addr{}, w.peers[0].Port)
}
