package names

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// pipelineLife is how long a stream takes new queries. Opening the next stream costs no round trip, and that stream
// follows a new path. pipelineLife exceeds queryTimeout, so that at most two streams to a peer are open.
const pipelineLife = 5 * time.Second

// pipeline is a stream that carries many queries to a gateway, and their replies in any order (RFC 7766, section 6.2.1.1).
// It saves opening a stream for each query.
//
// A pipeline takes queries for pipelineLife, and gives each query an ID of its own to match the reply. Then the pipeline
// is full: new queries go to a new pipeline, while the old pipeline waits for its remaining replies and ends.
type pipeline struct {
	peer  trust.GatewayID
	calls chan call     // hands a query to the goroutine of pipeline.send
	full  chan struct{} // closed when the stream takes no more queries
	ended chan struct{} // closed when no more replies come
	err   error         // why the stream has ended; set before ended is closed

	mu      sync.Mutex               // guards pending
	pending map[uint16]chan<- []byte // the callers that await a reply, by the ID of their query on this stream
}

// call is a packed query, and the channel for its reply.
type call struct {
	query []byte
	reply chan []byte // has room for the reply
}

// askPipelined sends a packed query to a gateway and returns the reply. If the stream ends with a retryable error, it
// repeats the query once, as peerapi.API.Ask does.
func (s *Service) askPipelined(ctx context.Context, peer trust.GatewayID, query []byte) ([]byte, error) {
	retried := false
	for {
		p := s.pipelineTo(ctx, peer)
		if p == nil {
			return nil, ctx.Err()
		}
		c := call{query, make(chan []byte, 1)}
		select {
		case p.calls <- c:
		case <-p.full:
			continue // pipelineTo opens the next stream.
		case <-p.ended: // handled below
		case <-ctx.Done(): // handled below
		}
		select {
		case reply := <-c.reply:
			return reply, nil
		case <-p.ended:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if len(c.reply) > 0 { // The reply has arrived just before the end of the stream.
			return <-c.reply, nil
		}
		if retried || !stream.Retryable(p.err) {
			return nil, p.err
		}
		retried = true
	}
}

// pipelineTo returns the stream for new queries to a peer; nil if ctx ends first.
func (s *Service) pipelineTo(ctx context.Context, peer trust.GatewayID) *pipeline {
	reply := make(chan *pipeline, 1)
	select {
	case s.pipelineRequests <- pipelineRequest{peer, reply}:
		return <-reply
	case <-ctx.Done():
		return nil
	}
}

// pipelineRequest asks RunPipelines for the stream that takes new queries to a peer.
type pipelineRequest struct {
	peer  trust.GatewayID
	reply chan<- *pipeline
}

// RunPipelines owns the streams that carry queries to other gateways, until ctx ends.
func (s *Service) RunPipelines(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	current := make(map[trust.GatewayID]*pipeline) // the newest stream to each peer
	retired := make(chan *pipeline)                // receives the streams that have ended
	for {
		select {
		case <-ctx.Done():
			return nil
		case p := <-retired:
			if current[p.peer] == p {
				delete(current, p.peer)
			}
		case r := <-s.pipelineRequests:
			if p := current[r.peer]; p == nil || isClosed(p.full) || isClosed(p.ended) {
				p = &pipeline{
					peer:    r.peer,
					calls:   make(chan call),
					full:    make(chan struct{}),
					ended:   make(chan struct{}),
					pending: make(map[uint16]chan<- []byte),
				}
				current[r.peer] = p
				running.Go(func() {
					p.run(ctx, s.cfg.Streams)
					select {
					case retired <- p:
					case <-ctx.Done():
					}
				})
			}
			r.reply <- current[r.peer]
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// run opens the stream, and carries queries and replies until the stream ends. It then sets err and closes ended.
func (p *pipeline) run(ctx context.Context, streams peerapi.Streams) {
	ctx, cancel := context.WithTimeout(ctx, pipelineLife+2*queryTimeout)
	defer cancel()
	conn, err := streams.OpenStream(ctx, p.peer, stream.TypeDNS)
	if err != nil {
		p.err = err
		close(p.ended)
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	var sender sync.WaitGroup
	sender.Go(func() { p.send(conn) })
	p.err = p.receive(conn)
	close(p.ended)
	_ = conn.Close() // This ends a write in which send may be blocked.
	sender.Wait()
}

// send numbers the queries, and writes them until the stream is too old or has used all IDs.
func (p *pipeline) send(conn stream.Stream) {
	expiry := time.NewTimer(pipelineLife)
	defer expiry.Stop()
	expired := false
	for id := uint16(0); id < math.MaxUint16 && !expired; id++ {
		select {
		case <-p.ended:
			return
		case <-expiry.C:
			expired = true
		case c := <-p.calls:
			p.mu.Lock()
			p.pending[id] = c.reply
			p.mu.Unlock()
			if writeMessage(conn, id, c.query) != nil {
				<-p.ended // receive fails too, and knows why
				return
			}
		}
	}
	close(p.full)
	_ = conn.CloseWrite() // the peer ends the stream after its last reply
}

// receive hands each reply to the caller that awaits it, and returns the error that ends the stream.
func (p *pipeline) receive(conn io.Reader) error {
	for {
		reply, err := readMessage(conn)
		if err != nil {
			return err
		}
		id := binary.BigEndian.Uint16(reply)
		p.mu.Lock()
		waiting := p.pending[id]
		delete(p.pending, id)
		p.mu.Unlock()
		if waiting != nil {
			waiting <- reply
		}
	}
}

// ServeStream is the far end of a pipeline. It answers the queries of a gateway on a stream of type stream.TypeDNS, and
// treats each query as a request peerapi.OpResolve.
func (s *Service) ServeStream(ctx context.Context, from trust.GatewayID, conn net.Conn) {
	answerPipelined(ctx, conn, make(chan struct{}, maxPending), func(ctx context.Context, query []byte) []byte {
		var resp peerapi.Response
		if s.cfg.API.Handle(ctx, from, peerapi.Request{Op: peerapi.OpResolve, Object: query}, &resp) != nil {
			return notServed.answer().pack(0)
		}
		return resp.Object
	})
}

// answerPipelined answers the queries of a connection concurrently, until the client is done or idle. The capacity of
// slots bounds the queries in progress. If answer returns nil, no reply is sent.
func answerPipelined(ctx context.Context, conn net.Conn, slots chan struct{}, answer func(context.Context, []byte) []byte) {
	var answering sync.WaitGroup
	var writing sync.Mutex
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	defer answering.Wait()
	for conn.SetReadDeadline(time.Now().Add(idleTimeout)) == nil {
		query, err := readMessage(conn)
		if err != nil {
			return
		}
		slots <- struct{}{} // A slot is free again after queryTimeout and one write at the latest.
		answering.Go(func() {
			defer func() { <-slots }()
			reply := answer(ctx, query)
			if reply == nil {
				return
			}
			writing.Lock()
			defer writing.Unlock()
			_ = conn.SetWriteDeadline(time.Now().Add(queryTimeout)) // If this fails, the write fails too.
			if writeMessage(conn, binary.BigEndian.Uint16(query), reply) != nil {
				_ = conn.Close() // a part of the message may have been sent
			}
		})
	}
}

// headerSize is the length of the header of a DNS message, which begins with the ID (RFC 1035, section 4.1.1).
const headerSize = 12

var errShortMessage = errors.New("a DNS message is shorter than its header")

// readMessage reads a message that is preceded by its length (RFC 1035, section 4.2.2).
func readMessage(r io.Reader) ([]byte, error) {
	var length uint16
	if err := binary.Read(r, binary.BigEndian, &length); err != nil {
		return nil, err
	}
	if length < headerSize {
		return nil, errShortMessage
	}
	b, err := io.ReadAll(io.LimitReader(r, int64(length))) // memory grows with what arrives
	if err == nil && len(b) < int(length) {
		err = io.ErrUnexpectedEOF
	}
	return b, err
}

// writeMessage writes a message of at most dns.MaxMsgSize bytes, preceded by its length, and with id in place of its own ID.
func writeMessage(w io.Writer, id uint16, message []byte) error {
	b := binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(message)), uint16(len(message)))
	_, err := w.Write(append(binary.BigEndian.AppendUint16(b, id), message[2:]...))
	return err
}
