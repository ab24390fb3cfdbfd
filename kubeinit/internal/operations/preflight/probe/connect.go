package probe

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"
)

// A TCP connection that opens does not prove that the peer was reached: a NAT or a proxy may lead to another program.
// Where the peer's agent listens on the port, the client therefore sends a hello, a message with a MAC under the key of
// the two agents. Only the peer's agent can answer the hello. Its answer has the source address that it saw, which reveals a NAT.

// PortState is the outcome of an attempt to connect to a TCP port.
type PortState string

// The states of ports.
const (
	PortOpen        PortState = "open"
	PortRefused     PortState = "refused"     // TCP reset: no listener, or a firewall rejects
	PortFiltered    PortState = "filtered"    // no answer: a firewall drops, or the host is down
	PortUnreachable PortState = "unreachable" // ICMP error from a router or a firewall
	PortForeign     PortState = "foreign"     // a program other than the host's agent answers
	PortSilent      PortState = "silent"      // the connection opens, and no answer arrives in time
)

// PortCheck is the result for one port of a ConnectJob.
type PortCheck struct {
	Port  uint16    `json:"port"`
	State PortState `json:"state"`
	// Agent says that the peer's agent was listening on the port. Otherwise the port belongs to a service, and the check
	// only shows whether the connection opens.
	Agent bool `json:"agent,omitempty"`
	// SeenAs is the source address that the agent saw.
	SeenAs netip.Addr `json:"seenAs,omitzero"`
}

func (s PortState) known() bool {
	return slices.Contains([]PortState{PortOpen, PortRefused, PortFiltered, PortUnreachable, PortForeign, PortSilent}, s)
}

// connect runs a ConnectJob. It tries all ports in parallel.
func (a *agent) connect(ctx context.Context, job *ConnectJob) ([]PortCheck, error) {
	p, err := a.peer(job.Peer)
	if err != nil {
		return nil, err
	}
	if len(job.Ports) > maxPorts || job.Wait < int64(time.Millisecond) || job.Wait > int64(30*time.Second) {
		return nil, errors.New("number of ports or waiting time is out of range")
	}
	checks := make([]PortCheck, len(job.Ports))
	var wg sync.WaitGroup
	for i, port := range job.Ports {
		wg.Go(func() {
			checks[i] = a.connectPort(ctx, p, job, port, slices.Contains(job.Hello, port))
		})
	}
	wg.Wait()
	return checks, ctx.Err()
}

// connectPort connects to one port of a peer. If hello is set, it also checks that the peer's agent is what answers.
func (a *agent) connectPort(ctx context.Context, p *peerState, job *ConnectJob, port uint16, hello bool) PortCheck {
	check := PortCheck{Port: port, Agent: hello}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(job.Wait))
	defer cancel()
	// The source is the node address, as it will be for the cluster's services. The replies thus take the same path.
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: a.addr.AsSlice(), Zone: a.addr.Zone()}}
	c, err := d.DialContext(ctx, "tcp", netip.AddrPortFrom(p.addr.Addr(), port).String())
	check.State = portState(err)
	if err != nil {
		return check
	}
	defer c.Close()
	if !hello {
		return check
	}
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline) //nolint:errcheck // c is open
	check.SeenAs, err = sendHello(c, p.key, a.self, job.Peer, port)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		check.State = PortSilent
	case err != nil:
		check.State = PortForeign // The connection opened, but the answer is not that of the agent.
	}
	return check
}

// On a TCP connection, the client agent sends a hello (left), and the server agent answers (right). The columns are the
// offset and the length in bytes:
//
//	0  4  magic "kih1"                 0  4  magic "kih2"
//	4  2  index of the client          4 16  address of the client, as the server sees it
//	6  2  index of the server         20 16  MAC over the above and the whole hello
//	8  2  port
//	10 16 random
//	26 16 MAC over the above
const (
	helloMagic  = "kih1"
	answerMagic = "kih2"
	helloLen    = 26 + macLen
	answerLen   = 20 + macLen
)

// sendHello sends a hello to the agent with the index to, and returns the source address that the peer saw. The error
// is errForeign if the answer fails authentication.
func sendHello(c net.Conn, key *pairKey, self, to, port uint16) (netip.Addr, error) {
	hello := append(make([]byte, 0, helloLen), helloMagic...)
	hello = binary.BigEndian.AppendUint16(hello, self)
	hello = binary.BigEndian.AppendUint16(hello, to)
	hello = binary.BigEndian.AppendUint16(hello, port)
	hello = append(hello, make([]byte, 16)...)
	rand.Read(hello[10:]) // The random bytes keep an earlier answer from being replayed.
	tag := key.tag(hello)
	hello = append(hello, tag[:]...)
	if _, err := c.Write(hello); err != nil {
		return netip.Addr{}, err
	}
	answer := make([]byte, answerLen)
	if _, err := io.ReadFull(c, answer); err != nil {
		return netip.Addr{}, err
	}
	tag = key.tag(answer[:20], hello)
	if string(answer[:4]) != answerMagic || !hmac.Equal(tag[:], answer[20:]) {
		return netip.Addr{}, errForeign
	}
	return netip.AddrFrom16([16]byte(answer[4:20])).Unmap(), nil
}

// answerHello reads a hello from a connection to port. It answers only if the hello is for this agent and this port, and
// has the MAC of a known peer. The offsets are in the table at helloMagic.
func (a *agent) answerHello(c net.Conn, port uint16) error {
	hello := make([]byte, helloLen)
	if _, err := io.ReadFull(c, hello); err != nil {
		return err
	}
	from := binary.BigEndian.Uint16(hello[4:])
	to := binary.BigEndian.Uint16(hello[6:])
	dialedPort := binary.BigEndian.Uint16(hello[8:])
	key := a.key(from)
	if string(hello[:4]) != helloMagic || to != a.self || dialedPort != port || key == nil {
		return errForeign
	}
	tag := key.tag(hello[:26])
	if !hmac.Equal(tag[:], hello[26:]) {
		return errForeign
	}
	seen := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().WithZone("").As16()
	answer := append(append(make([]byte, 0, answerLen), answerMagic...), seen[:]...)
	tag = key.tag(answer, hello)
	_, err := c.Write(append(answer, tag[:]...))
	return err
}

// accept answers hellos until l is closed. While maxClients connections are open, it closes further connections at once.
func (a *agent) accept(ctx context.Context, l net.Listener) {
	port := l.Addr().(*net.TCPAddr).AddrPort().Port()
	slots := make(chan struct{}, maxClients)
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(10 * time.Millisecond) // The process is out of file descriptors. Open connections end within clientLimit.
			continue
		}
		select {
		case slots <- struct{}{}:
		default:
			c.Close() //nolint:errcheck // one too many
			continue
		}
		a.work.Go(func() {
			defer func() { <-slots }()
			defer c.Close()
			stop := context.AfterFunc(ctx, func() { c.Close() }) //nolint:errcheck // only to end the reading
			defer stop()
			c.SetDeadline(time.Now().Add(clientLimit)) //nolint:errcheck // c is open
			a.answerHello(c, port)                     //nolint:errcheck // the client is unauthenticated or has disconnected
		})
	}
}
