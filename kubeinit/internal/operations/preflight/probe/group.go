package probe

import (
	"context"
	"crypto/rand"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// Group controls the agents of one set of measurements, which it identifies by index. Its methods return an error for a
// reply that a correct agent cannot send.
//
// Call Start for each host, and then Introduce for each agent that has started. After that, Connect, Echo, Count and Size
// measure the paths. All calls of Start must return before the first call of another method; apart from that, a Group is
// safe for concurrent use.
type Group struct {
	secret  []byte        // the source of the keys of all pairs; no agent learns it
	timeout time.Duration // for each request
	members []member      // by index
}

// member is the state of one agent in a Group.
type member struct {
	session *session       // nil: no agent was started
	addr    netip.AddrPort // where peers reach the agent; invalid unless its setup has succeeded
}

// NewGroup returns a group with room for size agents. timeout limits each request. The caller must call Close.
func NewGroup(size int, timeout time.Duration) *Group {
	return &Group{secret: []byte(rand.Text()), timeout: timeout, members: make([]member, size)}
}

var errUnexpectedReply = errors.New("unexpected answer from the agent")

// call sends a request to the agent with an index, and waits for the reply for at most g.timeout.
func (g *Group) call(ctx context.Context, index int, r Request) (Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	return g.members[index].session.call(ctx, r)
}

// Start runs the command args on a host, as the agent with the index s.Self, and sends the agent its Setup. The agent's
// peers will reach it at addr.
func (g *Group) Start(ctx context.Context, h host.Host, args []string, addr netip.Addr, s Setup) (*Ready, error) {
	m := &g.members[s.Self]
	m.session = startSession(ctx, h, args)
	got, err := g.call(ctx, int(s.Self), Request{Setup: &s})
	if err == nil {
		err = got.Ready.Validate()
	}
	if err != nil {
		m.session.Stop()
		return nil, err
	}
	m.addr = netip.AddrPortFrom(addr, got.Ready.ProbePort)
	return got.Ready, nil
}

// Started reports whether Start has succeeded for an index. Only such an agent takes requests.
func (g *Group) Started(i int) bool { return g.members[i].addr.IsValid() }

// Introduce gives an agent the addresses and the keys of all other agents.
func (g *Group) Introduce(ctx context.Context, i int) error {
	p := &Peers{}
	for j, m := range g.members {
		if j != i && g.Started(j) {
			key := derivePairKey(g.secret, uint16(i), uint16(j))
			p.Peers = append(p.Peers, Peer{Index: uint16(j), Addr: m.addr.Addr(), ProbePort: m.addr.Port(), Key: key})
		}
	}
	_, err := g.call(ctx, i, Request{Peers: p})
	return err
}

// Connect runs a ConnectJob on the agent with the index from, and returns the results in the order of job.Ports.
func (g *Group) Connect(ctx context.Context, from int, job ConnectJob) ([]PortCheck, error) {
	got, err := g.call(ctx, from, Request{Connect: &job})
	validResult := func(c PortCheck, port uint16) bool { return c.Port == port && c.State.known() }
	if err == nil && !slices.EqualFunc(got.Ports, job.Ports, validResult) {
		return nil, errUnexpectedReply
	}
	return got.Ports, err
}

// Echo runs an EchoJob on the agent with the index from.
func (g *Group) Echo(ctx context.Context, from int, job EchoJob) (*EchoResult, error) {
	got, err := g.call(ctx, from, Request{Echo: &job})
	if err != nil {
		return nil, err
	}
	return got.Echo, got.Echo.Validate(job.Probes)
}

// Count asks the peer of a finished EchoJob how many requests it has received. from and job are the arguments of the
// call of Echo, and sent is its result.
func (g *Group) Count(ctx context.Context, from int, job EchoJob, sent *EchoResult) (*CountResult, error) {
	got, err := g.call(ctx, int(job.Peer), Request{Count: &CountJob{Peer: uint16(from), Run: job.Run}})
	if err != nil {
		return nil, err
	}
	if got.Count != nil && got.Count.Received < sent.Answered {
		return nil, errors.New("more answers came than the agent says it had requests")
	}
	return got.Count, got.Count.Validate(sent.Sent)
}

// Size measures a path MTU, with a SizeJob on the agent with the index from.
func (g *Group) Size(ctx context.Context, from int, job SizeJob) (*SizeResult, error) {
	got, err := g.call(ctx, from, Request{Size: &job})
	if err != nil {
		return nil, err
	}
	return got.Size, got.Size.Validate()
}

// Close stops all agents, and waits until they have exited.
func (g *Group) Close() {
	started := slices.DeleteFunc(slices.Clone(g.members), func(m member) bool { return m.session == nil })
	for _, m := range started {
		m.session.Stop()
	}
	for _, m := range started {
		<-m.session.Done()
	}
}

// CheckServices starts an agent on a node with the command args, runs one ServicesJob, and stops the agent. The job needs
// neither a Setup nor peers.
func CheckServices(ctx context.Context, h host.Host, args []string, job ServicesJob) (*ServicesResult, error) {
	g := NewGroup(1, time.Minute)
	defer g.Close()
	g.members[0].session = startSession(ctx, h, args)
	got, err := g.call(ctx, 0, Request{Services: &job})
	if err == nil && got.Services == nil {
		err = errUnexpectedReply
	}
	return got.Services, err
}
