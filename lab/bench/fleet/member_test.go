//go:build crowd

package fleet

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// Replicas and leaves have consecutive UDP ports from these on, which the NATs preserve.
const (
	firstReplicaPort = 19000
	firstLeafPort    = 20000
)

// host is where a member runs.
type host struct {
	addr   netip.Addr
	listen func(context.Context, uint16) (net.PacketConn, error)
}

// member is a gateway, a replica or a leaf.
type member struct {
	*meshnet.Gateway
	killed atomic.Bool
	sent   atomic.Int64 // bytes to leaves, with the headers of IPv4 and UDP

	// Of a leaf.
	client  *http.Client
	replica int // that answered last; -1 after a failure
}

// socket counts what a member sends, and sends nothing once the member is killed.
type socket struct {
	net.PacketConn
	member *member
}

func (s socket) WriteTo(b []byte, to net.Addr) (int, error) {
	if s.member.killed.Load() {
		return len(b), nil
	}
	if to.(*net.UDPAddr).Port >= firstLeafPort {
		s.member.sent.Add(int64(28 + len(b)))
	}
	return s.PacketConn.WriteTo(b, to)
}

func (m *member) config(h host, port int, ticket string) meshnet.Config {
	return meshnet.Config{Ticket: ticket, Overlay: core.Config{
		Store:      new(core.MemStore),
		Port:       uint16(port),
		LocalAddrs: func() []netip.Addr { return []netip.Addr{h.addr} },
		ListenPacket: func(ctx context.Context, port uint16) (net.PacketConn, error) {
			conn, err := h.listen(ctx, port)
			return socket{conn, m}, err
		},
	}}
}

// kill ends a member as SIGKILL does.
func (m *member) kill() {
	if !m.killed.Swap(true) && m.Gateway != nil {
		go m.Close() // written data is not acknowledged
	}
}

func http2() *http.Protocols {
	p := new(http.Protocols)
	p.SetUnencryptedHTTP2(true)
	return p
}

// serve answers each request with the number of the replica.
func (m *member) serve(number int) error {
	l, err := m.Listen("tcp", ":80")
	if err != nil {
		return err
	}
	server := &http.Server{Protocols: http2(), Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, number) })}
	go server.Serve(l) //nolint:errcheck // ends with the member
	return nil
}

// call repeats a request once a second until a replica answers, or patience is over.
func (m *member) call() (err error) {
	if m.client == nil {
		m.client = &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{Protocols: http2(), DialContext: m.DialContext}}
	}
	for began := time.Now(); ; time.Sleep(time.Second) {
		m.replica, err = m.get()
		if err == nil || time.Since(began) > patience {
			return err
		}
	}
}

func (m *member) get() (replica int, _ error) {
	response, err := m.client.Get("http://web/")
	if err != nil {
		return -1, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return -1, err
	}
	return strconv.Atoi(string(body))
}
