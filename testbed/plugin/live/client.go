package live

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Experiment is a running experiment of this user.
type Experiment struct {
	Name, ID string
	user     int // the ID of the user to whom the server must belong
}

func (e Experiment) String() string { return e.Name + "/" + e.ID }

// List returns the experiments whose socket addresses have this user's ID, sorted.
// Any process can bind such an address, so Call checks that the server belongs to this user.
func List() (all []Experiment) {
	user := os.Geteuid()
	sockets, _ := os.ReadFile("/proc/net/unix") // other systems than Linux have no experiments
	for line := range strings.Lines(string(sockets)) {
		_, rest, found := strings.Cut(strings.TrimSpace(line), " "+prefix(strconv.Itoa(user)))
		name, id, _ := strings.Cut(rest, "/")
		if e := (Experiment{name, id, user}); found && !slices.Contains(all, e) { // each connection has a line too
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b Experiment) int { return strings.Compare(a.String(), b.String()) })
	return all
}

// Call sends a request with some files, closes the files, and waits for the reply. The server has its own descriptors of
// the files by then, so the reader of a pipe sees the end when the server closes the pipe.
// When ctx ends, Call asks the server to end the operation, and still waits for the reply.
func (e Experiment) Call(ctx context.Context, r Request, files ...*os.File) (Reply, error) {
	conn, err := e.request(r, files)
	closeAll(files)
	if err != nil {
		return Reply{}, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.CloseWrite() })()
	reply, _, err := receive[Reply](conn)
	switch {
	case r.Operation == Down && errors.Is(err, errEnded): // the server ends in place of a reply
		return reply, nil
	case err == nil && reply.Error != "":
		err = errors.New(reply.Error)
	}
	return reply, err
}

// request connects to the experiment, checks the user of the server, and sends the request with the files.
func (e Experiment) request(r Request, files []*os.File) (*net.UnixConn, error) {
	conn, err := net.DialUnix(network, nil, &net.UnixAddr{Name: prefix(strconv.Itoa(os.Geteuid())) + e.String()})
	if err != nil {
		return nil, err
	}
	if err = checkPeer(conn, e.user); err == nil {
		err = send(conn, r, files...)
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// Stream is Call for an operation that writes to one descriptor. A failure of out ends the operation.
func (e Experiment) Stream(ctx context.Context, r Request, out io.Writer) (Reply, error) {
	from, to, err := os.Pipe()
	if err != nil {
		return Reply{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	copied := make(chan error, 1)
	go func() { // until the server closes the pipe
		_, err := io.Copy(out, from)
		cancel()
		copied <- errors.Join(err, from.Close())
	}()
	reply, err := e.Call(ctx, r, to)
	if copyErr := <-copied; copyErr != nil {
		return reply, copyErr
	}
	return reply, err
}

// Exec runs the command of a request. The pod gets three pipes as standard input, output and error,
// and never gets the user's own files.
func (e Experiment) Exec(ctx context.Context, r Request, in io.Reader, out, errs io.Writer) (Reply, error) {
	var ours, theirs []*os.File // this process's and the command's ends of the pipes, by descriptor number
	defer func() { closeAll(ours) }()
	for i := range 3 {
		reader, writer, err := os.Pipe()
		if err != nil {
			closeAll(theirs)
			return Reply{}, err
		}
		if i == 0 { // standard input
			ours, theirs = append(ours, writer), append(theirs, reader)
		} else {
			ours, theirs = append(ours, reader), append(theirs, writer)
		}
	}
	go func() { // until the input or the process ends
		_, _ = io.Copy(ours[0], in) // the command need not read its input
		_ = ours[0].Close()
	}()
	defer relay(out, ours[1])()
	defer relay(errs, ours[2])()
	return e.Call(ctx, r, theirs...)
}

// relay copies the output of a command in the background. Call finish when the command has ended.
// finish waits for the rest of the output. A process that the command has left behind can keep the file open,
// so finish also returns after a short silence.
func relay(to io.Writer, from *os.File) (finish func()) {
	const silence = 200 * time.Millisecond
	var finishing atomic.Bool
	var copying sync.WaitGroup
	copying.Go(func() {
		defer from.Close() // after a failed write, the command thus gets SIGPIPE
		for buffer := make([]byte, 32<<10); ; {
			if finishing.Load() {
				_ = from.SetReadDeadline(time.Now().Add(silence))
			}
			n, readErr := from.Read(buffer)
			if _, err := to.Write(buffer[:n]); err != nil || readErr != nil {
				return
			}
		}
	})
	return func() {
		finishing.Store(true)
		_ = from.SetReadDeadline(time.Now().Add(silence)) // the file may be closed already
		copying.Wait()
	}
}
