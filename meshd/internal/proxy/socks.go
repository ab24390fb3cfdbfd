package proxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/system/netcopy"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// SOCKS version 5 (RFC 1928), with the command CONNECT, and with a password (RFC 1929) or no authentication.
const (
	socksVersion = 5

	methodNone         = 0 // section 3
	methodPassword     = 2
	methodUnacceptable = 0xff

	passwordVersion = 1 // RFC 1929, section 2
	passwordRefused = 1

	commandConnect = 1 // section 4
	addressIPv4    = 1
	addressName    = 3
	addressIPv6    = 4

	replySucceeded          = 0 // section 6
	replyNotAllowed         = 2
	replyHostUnreachable    = 4
	replyRefused            = 5
	replyCommandUnsupported = 7
	replyAddressUnsupported = 8
)

var errSOCKSRequest = errors.New("unsupported SOCKS request")

// socksConnect answers a client's handshake, and returns the connection that it asked for.
func socksConnect(ctx context.Context, r *bufio.Reader, w io.Writer, auth conf.ProxyAuth, dial dialFunc) (net.Conn, error) {
	target, err := readSOCKSRequest(r, w, auth)
	if err != nil {
		return nil, err
	}
	server, err := dial(ctx, "tcp", target)
	switch {
	case err == nil:
		socksReply(w, replySucceeded)
	case errors.Is(err, core.ErrDenied):
		socksReply(w, replyNotAllowed)
	case netcopy.IsRefused(err):
		socksReply(w, replyRefused)
	default:
		socksReply(w, replyHostUnreachable)
	}
	return server, err
}

// readSOCKSRequest negotiates the method, checks the password, and returns the HOST:PORT of a CONNECT request.
// It refuses any other request with the reply that the RFCs prescribe.
func readSOCKSRequest(r *bufio.Reader, w io.Writer, auth conf.ProxyAuth) (target string, err error) {
	// read returns the next n bytes. The first error stays in err, and from then on read returns zeros.
	read := func(n int) []byte {
		b := make([]byte, n)
		if err == nil {
			_, err = io.ReadFull(r, b)
		}
		return b
	}
	readWithLength := func() []byte { return read(int(read(1)[0])) } // a length byte, and then that many bytes

	greeting := read(2) // version, number of methods
	methods := read(int(greeting[1]))
	if err != nil {
		return "", err
	}
	method := byte(methodNone)
	if auth.Required() {
		method = methodPassword
	}
	if !slices.Contains(methods, method) {
		_, _ = w.Write([]byte{socksVersion, methodUnacceptable}) // the caller closes the connection in any case
		return "", errSOCKSRequest
	}
	_, err = w.Write([]byte{socksVersion, method})
	if auth.Required() {
		authHead := read(2) // version, length of the user name
		user := read(int(authHead[1]))
		password := readWithLength()
		if err != nil || !auth.Accepts(slices.Concat(user, []byte(":"), password)) {
			_, _ = w.Write([]byte{passwordVersion, passwordRefused})
			return "", errSOCKSRequest
		}
		_, err = w.Write([]byte{passwordVersion, replySucceeded})
	}

	head := read(4) // version, command, reserved, address type
	var host string
	switch {
	case err != nil:
		return "", err
	case head[3] == addressIPv4:
		host = netip.AddrFrom4([4]byte(read(4))).String()
	case head[3] == addressIPv6:
		host = netip.AddrFrom16([16]byte(read(16))).String()
	case head[3] == addressName:
		host = string(readWithLength())
	default:
		socksReply(w, replyAddressUnsupported)
		return "", errSOCKSRequest
	}
	port := binary.BigEndian.Uint16(read(2))
	if err != nil {
		return "", err
	}
	if head[0] != socksVersion || head[1] != commandConnect {
		socksReply(w, replyCommandUnsupported)
		return "", errSOCKSRequest
	}
	return net.JoinHostPort(host, strconv.Itoa(int(port))), nil
}

// socksReply writes the reply to a request. It gives 0.0.0.0:0 as the bound address, which only BIND needs.
// It ignores an error, because the next read fails too.
func socksReply(w io.Writer, code byte) {
	_, _ = w.Write([]byte{socksVersion, code, 0, addressIPv4, 0, 0, 0, 0, 0, 0})
}
