package probe

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// testAgent is an agent that a test speaks to line by line.
type testAgent struct {
	t     *testing.T
	in    *io.PipeWriter
	out   *bufio.Reader
	ready *Ready
	id    uint64
	done  chan error
}

// newTestAgent starts an agent with one peer, index 1 at addr and port, whose key is returned.
func newTestAgent(t *testing.T, self, other netip.AddrPort, ports ...uint16) (*testAgent, []byte) {
	t.Helper()
	r, w := io.Pipe()
	outR, outW := io.Pipe()
	g := &testAgent{t: t, in: w, out: bufio.NewReader(outR), done: make(chan error, 1)}
	go func() { // ends with its input
		g.done <- Serve(t.Context(), r, outW)
		outW.Close()
	}()
	t.Cleanup(func() {
		w.Close()
		outR.Close() // a failed test may leave a reply unread
		if err := <-g.done; err != nil && !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
	key := derivePairKey([]byte("a secret that only the two know"), 0, 1)
	g.ready = g.ask(Request{Setup: &Setup{Self: 0, Addr: self.Addr(), ProbePort: self.Port(), Ports: ports}}).Ready
	if g.ready == nil {
		t.Fatal("agent is not ready")
	}
	g.ask(Request{Peers: &Peers{Peers: []Peer{{Index: 1, Addr: other.Addr(), ProbePort: other.Port(), Key: key}}}})
	return g, key
}

func (g *testAgent) ask(r Request) Reply {
	g.t.Helper()
	g.send(r)
	return g.read()
}

func (g *testAgent) send(r Request) {
	g.t.Helper()
	g.id++
	r.Version, r.ID = protocolVersion, g.id
	line, err := json.Marshal(r)
	if err != nil {
		g.t.Fatal(err)
	}
	if _, err := g.in.Write(append(line, '\n')); err != nil {
		g.t.Fatal(err)
	}
}

func (g *testAgent) read() Reply {
	g.t.Helper()
	line, err := g.out.ReadBytes('\n')
	if err != nil {
		g.t.Fatal(err)
	}
	r, err := parseReply(line)
	if err != nil || r.ID != g.id {
		g.t.Fatalf("reply %s: %v", line, err)
	}
	if r.Error != "" {
		g.t.Fatalf("agent: %s", r.Error)
	}
	return r
}

func mustListenUDP(t *testing.T, addr string) (*net.UDPConn, netip.AddrPort) {
	t.Helper()
	c, err := net.ListenPacket("udp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(testwait.Deadline)) //nolint:errcheck // c is open
	return c.(*net.UDPConn), c.LocalAddr().(*net.UDPAddr).AddrPort()
}

func TestForeignPacketsDoNotCount(t *testing.T) {
	sender, other := mustListenUDP(t, "127.78.0.2:0")
	g, key := newTestAgent(t, netip.MustParseAddrPort("127.78.0.1:0"), other)
	to := netip.AddrPortFrom(netip.MustParseAddr("127.78.0.1"), g.ready.ProbePort)
	good := packet{kind: kindEcho, from: 1, to: 0, run: 7, seq: 1}
	signed := good.append(nil, newPairKey(key))
	write := func(b []byte) {
		if _, err := sender.WriteToUDPAddrPort(b, to); err != nil {
			t.Fatal(err)
		}
	}
	forge := func(change func(p *packet), k []byte) []byte {
		p := good
		change(&p)
		return p.append(nil, newPairKey(k))
	}
	flipped := bytes.Clone(signed)
	flipped[20] ^= 1
	for _, b := range [][]byte{
		nil, []byte("kip1"), []byte(strings.Repeat("x", 2000)), signed[:packetLen-1], flipped,
		append(bytes.Clone(signed), 0),                              // a byte more
		forge(func(p *packet) { p.seq = 2 }, []byte("another key")), // of another run
		forge(func(p *packet) { p.from = 2 }, key),                  // from an unknown peer
		forge(func(p *packet) { p.to = 1 }, key),                    // for another host: a reflected packet
		forge(func(p *packet) { p.kind = 9 }, key),
		forge(func(p *packet) { p.kind = kindEchoReply }, key), // to nothing that was asked
		forge(func(p *packet) { p.kind = kindSizeAck }, key),
	} {
		write(b)
	}
	write(signed)
	write(signed) // again
	// Answers come in the order of requests: the first one is that to the good request.
	buf := make([]byte, 2000)
	n, _, err := sender.ReadFromUDPAddrPort(buf)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := parsePacket(buf[:n], 1, func(uint16) *pairKey { return newPairKey(key) })
	if err != nil || answer.kind != kindEchoReply || answer.seq != 1 || answer.count != 1 || answer.seen != netip.MustParseAddr("127.78.0.2") {
		t.Errorf("answer %+v, %v", answer, err)
	}
	if n != packetLen {
		t.Errorf("%d bytes are answered with %d: answers amplify", packetLen, n)
	}
	// The doubled one has been looked at when a later one is answered.
	write(forge(func(p *packet) { p.seq = 3 }, key))
	if n, _, err = sender.ReadFromUDPAddrPort(buf); err != nil {
		t.Fatal(err)
	}
	if answer, _ = parsePacket(buf[:n], 1, func(uint16) *pairKey { return newPairKey(key) }); answer.seq != 3 || answer.count != 2 {
		t.Errorf("answer %+v: a repeated request was answered or counted", answer)
	}
	if got := g.ask(Request{Count: &CountJob{Peer: 1, Run: 7}}).Count; got.Received != 2 {
		t.Errorf("%d datagrams were counted, want 2", got.Received)
	}
}

func TestForgedAnswersDoNotCount(t *testing.T) {
	peer, other := mustListenUDP(t, "127.78.1.2:0")
	g, key := newTestAgent(t, netip.MustParseAddrPort("127.78.1.1:0"), other)
	g.send(Request{Echo: &EchoJob{Peer: 1, Run: 9, Probes: 4, Interval: int64(time.Millisecond), Linger: int64(30 * time.Second)}})
	buf := make([]byte, 2000)
	good, wrong := newPairKey(key), newPairKey([]byte("another key"))
	go func() { // ends when the test closes peer; after any other error, replies are missing
		for {
			n, from, err := peer.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			p, err := parsePacket(buf[:n], 1, func(uint16) *pairKey { return good })
			if err != nil {
				return
			}
			// The count of a forged reply would make the later replies look reordered. The TTL identifies the last reply.
			back := packet{kind: kindEchoReply, from: 1, to: 0, run: p.run, seq: p.seq, count: p.seq + 1, ttl: probeTTL - uint8(p.seq), sent: p.sent, arrived: p.sent, answered: p.sent}
			forged := back
			forged.count, forged.ttl = 1000, 1
			otherRun, neverSent := forged, forged
			otherRun.run++
			neverSent.seq = 1000
			for _, b := range [][]byte{
				otherRun.append(nil, good), neverSent.append(nil, good), forged.append(nil, wrong),
				back.append(nil, good), forged.append(nil, good), // the correct reply, and a second reply to the same probe
			} {
				if _, err := peer.WriteToUDPAddrPort(b, from); err != nil {
					return
				}
			}
		}
	}()
	got := g.read().Echo
	if got.Sent != 4 || got.Answered != 4 || got.Reordered != 0 || got.HopsOut != 3 {
		t.Errorf("%+v, want only the 4 correct replies", got)
	}
	if got.RTTs.Min < 0 || got.RTTs.Max > int64(time.Minute) {
		t.Errorf("round trips %+v", got.RTTs)
	}
}

func TestListenersAnswerOnlyPeers(t *testing.T) {
	const port = 16443
	g, key := newTestAgent(t, netip.MustParseAddrPort("127.78.2.1:0"), netip.MustParseAddrPort("127.78.2.2:1"), port)
	if len(g.ready.Listening) != 1 {
		t.Fatalf("ready %+v", g.ready)
	}
	dial := func() net.Conn {
		c, err := net.Dial("tcp", "127.78.2.1:16443")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		c.SetDeadline(time.Now().Add(testwait.Deadline)) //nolint:errcheck // c is open
		return c
	}
	for name, hello := range map[string]func(c net.Conn) (netip.Addr, error){
		"another key":  func(c net.Conn) (netip.Addr, error) { return sendHello(c, newPairKey([]byte("x")), 1, 0, port) },
		"no peer":      func(c net.Conn) (netip.Addr, error) { return sendHello(c, newPairKey(key), 5, 0, port) },
		"other target": func(c net.Conn) (netip.Addr, error) { return sendHello(c, newPairKey(key), 1, 3, port) },
		"other port":   func(c net.Conn) (netip.Addr, error) { return sendHello(c, newPairKey(key), 1, 0, 1) },
	} {
		if _, err := hello(dial()); !errors.Is(err, io.EOF) && !isReset(err) {
			t.Errorf("%s: %v, want a closed connection", name, err)
		}
	}
	if seen, err := sendHello(dial(), newPairKey(key), 1, 0, port); err != nil || !seen.IsLoopback() {
		t.Errorf("the peer is answered %v, %v", seen, err)
	}
}

func isReset(err error) bool { return err != nil && strings.Contains(err.Error(), "reset") }

func TestConnectKnowsWhoAnswers(t *testing.T) {
	impostor, err := net.Listen("tcp", "127.78.3.2:0")
	if err != nil {
		t.Fatal(err)
	}
	defer impostor.Close()
	go func() { // ends with impostor
		for {
			c, err := impostor.Accept()
			if err != nil {
				return
			}
			c.Write(bytes.Repeat([]byte("SSH-2.0-x\r\n"), 10)) //nolint:errcheck // the other may have gone
			c.Close()
		}
	}()
	port := impostor.Addr().(*net.TCPAddr).AddrPort().Port()
	closed, err := net.Listen("tcp", "127.78.3.2:0")
	if err != nil {
		t.Fatal(err)
	}
	shut := closed.Addr().(*net.TCPAddr).AddrPort().Port()
	closed.Close()
	g, _ := newTestAgent(t, netip.MustParseAddrPort("127.78.3.1:0"), netip.MustParseAddrPort("127.78.3.2:1"))
	wait := int64(20 * time.Second)
	got := g.ask(Request{Connect: &ConnectJob{Peer: 1, Ports: []uint16{port, shut}, Hello: []uint16{port}, Wait: wait}}).Ports
	if len(got) != 2 || got[0].State != PortForeign || got[1].State != PortRefused {
		t.Errorf("got %+v, want foreign and refused", got)
	}
	// Of a service no more than the connection is asked.
	if got := g.ask(Request{Connect: &ConnectJob{Peer: 1, Ports: []uint16{port}, Wait: wait}}).Ports; got[0].State != PortOpen {
		t.Errorf("got %+v, want open", got)
	}
}

func TestAgentLeavesPortsInUseAlone(t *testing.T) {
	l, err := net.Listen("tcp", "127.78.4.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	port := l.Addr().(*net.TCPAddr).AddrPort().Port()
	g, _ := newTestAgent(t, netip.MustParseAddrPort("127.78.4.1:0"), netip.MustParseAddrPort("127.78.4.2:1"), port)
	if len(g.ready.Busy) != 1 || g.ready.Busy[0] != port || len(g.ready.Listening) != 0 {
		t.Errorf("ready %+v, want port %d busy", g.ready, port)
	}
}

func TestAgentRefusesNonsense(t *testing.T) {
	for name, line := range map[string]string{
		"no JSON":         "hello\n",
		"another version": `{"v":2,"id":1}` + "\n",
		"oversized":       `{"v":1,"id":1,"x":"` + strings.Repeat("x", MaxLine) + `"}` + "\n",
	} {
		if err := Serve(t.Context(), strings.NewReader(line), io.Discard); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	for name, r := range map[string]Request{
		"nothing":       {},
		"before setup":  {Echo: &EchoJob{}},
		"no address":    {Setup: &Setup{}},
		"foreign":       {Setup: &Setup{Addr: netip.MustParseAddr("192.0.2.77")}},
		"too many":      {Setup: &Setup{Addr: netip.MustParseAddr("127.0.0.1"), Ports: make([]uint16, maxPorts+1)}},
		"unknown peer":  {Size: &SizeJob{Peer: 4}},
		"count of none": {Count: &CountJob{}},
	} {
		r.Version = protocolVersion
		line, err := json.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		in, w := io.Pipe()
		done := make(chan error, 1)
		go func() { done <- Serve(t.Context(), in, &out) }() // ends with w
		w.Write(append(line, '\n'))                          //nolint:errcheck // a pipe
		w.Close()
		if err := <-done; err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if !strings.Contains(out.String(), `"error":"`) {
			t.Errorf("%s: answered %s", name, out.String())
		}
	}
}

func TestAgentEndsWithItsInput(t *testing.T) {
	g, _ := newTestAgent(t, netip.MustParseAddrPort("127.78.5.1:0"), netip.MustParseAddrPort("127.78.5.2:9"), 16444)
	g.send(Request{Echo: &EchoJob{Peer: 1, Run: 1, Probes: MaxProbes, Interval: int64(time.Second)}}) // hours
	hang, err := net.Dial("tcp", "127.78.5.1:16444")
	if err != nil {
		t.Fatal(err)
	}
	defer hang.Close()
	go func() { _, _ = io.Copy(io.Discard, g.out) }() // ends with the agent
	g.in.Close()
	select {
	case err := <-g.done:
		g.done <- err
		if err != nil {
			t.Error(err)
		}
	case <-time.After(testwait.Deadline):
		t.Fatal("the agent goes on")
	}
	if _, err := net.Dial("tcp", "127.78.5.1:16444"); err == nil {
		t.Error("its port is still open")
	}
}

// TestAgentThatEndsDuringSetupEnds has input end while sockets are being opened.
func TestAgentThatEndsDuringSetupEnds(t *testing.T) {
	line, err := json.Marshal(Request{Version: protocolVersion, ID: 1, Setup: &Setup{
		Addr: netip.MustParseAddr("127.78.6.1"), Ports: []uint16{16445, 16446}, FsyncDir: t.TempDir(),
	}})
	if err != nil {
		t.Fatal(err)
	}
	for range 50 {
		if err := Serve(t.Context(), bytes.NewReader(append(line, '\n')), io.Discard); err != nil {
			t.Fatal(err)
		}
	}
	for _, port := range []string{"16445", "16446"} {
		if _, err := net.Dial("tcp", "127.78.6.1:"+port); err == nil {
			t.Errorf("port %s is still open", port)
		}
	}
}

func TestHelloThatTimesOutIsNotForeign(t *testing.T) {
	silent, err := net.Listen("tcp", "127.78.9.2:0") // the kernel completes the handshake, and no program reads
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	ports := []uint16{silent.Addr().(*net.TCPAddr).AddrPort().Port()}
	g, _ := newTestAgent(t, netip.MustParseAddrPort("127.78.9.1:0"), netip.MustParseAddrPort("127.78.9.2:1"))
	state := PortFiltered // on a busy machine, the time can end before the connection opens
	for wait := 50 * time.Millisecond; state == PortFiltered && wait < 30*time.Second; wait *= 2 {
		state = g.ask(Request{Connect: &ConnectJob{Peer: 1, Ports: ports, Hello: ports, Wait: int64(wait)}}).Ports[0].State
	}
	if state != PortSilent {
		t.Errorf("got %s, want %s", state, PortSilent)
	}
}

func TestPortStaysClosedIfItCannotBeBoundToItsInterface(t *testing.T) {
	var r Ready
	a := &agent{addr: netip.MustParseAddr("127.0.0.1")}
	a.open(t.Context(), "missing0", 0, &r)
	if len(r.Listening) > 0 || len(r.Failed) != 1 {
		t.Errorf("got %+v", r)
	}
}
