package live

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"

	"github.com/planetmesh/planetmesh/internal/system/netcopy"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
)

// Run is the current run of an experiment.
type Run struct {
	backend.Inspector
	// Fire fires an event, waits until the event has taken place, and returns a description of the event.
	// Fire is nil for a run that is measured.
	Fire func(context.Context, Event) (string, error)
}

// Server answers the requests for one experiment. It listens for as long as the experiment lasts, but pods exist only
// during a run. The caller therefore attaches each run, and the Server refuses requests for pods between the runs.
type Server struct {
	listener *net.UnixListener
	user     int    // the ID of the user to whom a client must belong
	down     func() // ends the experiment; nil for an experiment that is measured

	mu      sync.Mutex      // guards all below
	run     *Run            // nil between runs
	running context.Context // ends when run is detached
}

// Listen serves the requests for an experiment until Close. user is the ID that the process has outside its user
// namespace. The operation Down calls down. If down is nil, the server refuses that operation.
func Listen(user, name, id string, down func()) (*Server, error) {
	return listen(prefix(user)+name+"/"+id, os.Geteuid(), down)
}

func listen(address string, user int, down func()) (*Server, error) {
	listener, err := net.ListenUnix(network, &net.UnixAddr{Name: address})
	if err != nil {
		return nil, err
	}
	s := &Server{listener: listener, user: user, down: down}
	go func() { // until Close
		for conn, err := listener.AcceptUnix(); err == nil; conn, err = listener.AcceptUnix() {
			go s.serve(conn) // until the client or the run ends
		}
	}()
	return s, nil
}

// Close ends the listener. It does not wait for the operations, because a client need not read their output.
func (s *Server) Close() error { return s.listener.Close() }

// Attach makes a run the target of requests. detach undoes that, and ends the operations on the run.
func (s *Server) Attach(run Run) (detach func()) {
	running, cancel := context.WithCancel(context.Background())
	s.mu.Lock()
	defer s.mu.Unlock()
	s.run, s.running = &run, running
	return func() {
		cancel()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.run = nil
	}
}

// serve reads the one request of a connection, and sends the reply.
func (s *Server) serve(conn *net.UnixConn) {
	defer conn.Close()
	if checkPeer(conn, s.user) != nil {
		return
	}
	request, files, err := receive[Request](conn)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() { // cancels the operation when the client shuts down its side, or conn is closed
		_, _ = conn.Read(make([]byte, 1))
		cancel()
	}()
	var reply Reply
	if err == nil {
		reply, err = s.answer(ctx, request, files)
	}
	closeAll(files)
	if err != nil {
		reply.Error = err.Error()
	}
	_ = send(conn, reply) // the client may have ended
}

var errMeasured = errors.New("the experiment is being measured; only one that planet up has started takes this command")

// answer validates a request. It carries out Down itself, and passes every other operation to the current run.
func (s *Server) answer(ctx context.Context, r Request, files []*os.File) (reply Reply, err error) {
	s.mu.Lock()
	run, running := s.run, s.running
	s.mu.Unlock()
	lacksCommand := r.Operation == Exec && len(r.Command) == 0
	switch {
	case len(files) != descriptors[r.Operation] || lacksCommand:
		return reply, errors.New("invalid request")
	case r.Operation == Down && s.down == nil:
		return reply, errMeasured
	case r.Operation == Down:
		s.down()
		<-ctx.Done() // the client waits for the end of this process, in place of a reply
		return reply, nil
	case run == nil:
		return reply, errors.New("the experiment has no pods at this moment, before or between its runs")
	}
	// The operation ends when the client asks for that, or when the run ends.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(running, cancel)()
	return run.answer(ctx, r, files)
}

// answer carries out an operation on the run's pods. Server.answer has checked the number of files.
func (run *Run) answer(ctx context.Context, r Request, files []*os.File) (reply Reply, err error) {
	switch r.Operation {
	case Find:
		err = run.HasPod(r.Pod)
	case Exec:
		reply.ExitCode, err = run.Exec(ctx, r.Pod, r.Container, r.Command, files, r.Terminal)
	case Logs:
		err = run.CopyLog(ctx, r.Pod, r.Container, r.Follow, files[0])
	case Forward:
		err = run.forward(ctx, r, files[0])
	case Capture:
		reply.Message, err = run.capture(ctx, r, files[0])
	case Fire:
		if run.Fire == nil {
			return reply, errMeasured
		}
		reply.Message, err = run.Fire(ctx, r.Event)
	default:
		err = fmt.Errorf("the experiment's planet is of another release, and has no operation %q", r.Operation)
	}
	return reply, err
}

// forward copies in both directions between the client's TCP connection, which is file, and a port of the pod.
func (run *Run) forward(ctx context.Context, r Request, file *os.File) error {
	outside, err := net.FileConn(file)
	if err != nil {
		return err
	}
	inside, err := run.Dial(ctx, r.Pod, r.Port)
	if err != nil {
		netcopy.Reset(outside)
		return err
	}
	netcopy.TCP(ctx, outside, inside)
	return nil
}

// capture writes the packets of a pod to out until ctx ends, and returns a summary for the user.
func (run *Run) capture(ctx context.Context, r Request, out *os.File) (string, error) {
	started, err := run.Capture(r.Pod, r.SnapLength, out)
	if err != nil {
		return "", err
	}
	<-ctx.Done()
	packets, missed, err := started.Stop()
	return fmt.Sprintf("%d packets captured, %d missed", packets, missed), err
}
