package host

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/atomicfile"
)

// ServeAgent serves the requests of an Agent until in is closed. Running commands then
// continue, as after a broken connection; file operations complete first.
func ServeAgent(in io.Reader, out io.Writer) error {
	s := &agentServer{out: out, running: map[uint64]*exec.Cmd{}}
	defer s.files.Wait()
	lines := bufio.NewScanner(in)
	lines.Buffer(make([]byte, 0, 64<<10), 4*maxAgentPayload)
	for lines.Scan() {
		var r agentRequest
		if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
			return fmt.Errorf("request: %w", err)
		}
		switch r.Op {
		case "run":
			s.run(r)
		case "end":
			s.end(r.ID)
		default:
			s.files.Go(func() { s.file(r) })
		}
	}
	return lines.Err()
}

// agentServer is one run of ServeAgent.
type agentServer struct {
	files sync.WaitGroup

	mu      sync.Mutex // guards the rest
	out     io.Writer
	running map[uint64]*exec.Cmd
}

func (s *agentServer) reply(r agentReply) {
	line, err := json.Marshal(r)
	if err != nil {
		return // a reply always marshals
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.out.Write(append(line, '\n')) //nolint:errcheck // the reader has gone, so in ends too
}

// agentOutput sends output in chunks that fit into a line.
type agentOutput struct {
	s   *agentServer
	id  uint64
	err bool
}

// Write never fails: the command must not notice that the reader is gone.
func (o agentOutput) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		part := rest[:min(len(rest), maxLine/2)]
		rest = rest[len(part):]
		r := agentReply{ID: o.id, Out: part}
		if o.err {
			r = agentReply{ID: o.id, Err: part}
		}
		o.s.reply(r)
	}
	return len(p), nil
}

// lateOutput is how long a command's children may keep its outputs open.
const lateOutput = 3 * time.Second

// run starts a command, in a process group of its own.
func (s *agentServer) run(r agentRequest) {
	c := exec.Command(r.Args[0], r.Args[1:]...) //nolint:gosec // that is what it is for
	c.Env = append(os.Environ(), r.Env...)
	c.Stdin = bytes.NewReader(r.Data)
	c.Stdout, c.Stderr = agentOutput{s, r.ID, false}, agentOutput{s, r.ID, true}
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.WaitDelay = lateOutput
	if err := c.Start(); err != nil {
		code := 126 // as shells have it
		if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
			code, err = 127, fmt.Errorf("%s: not found", r.Args[0])
		}
		s.reply(agentReply{ID: r.ID, Err: []byte(err.Error() + "\n"), End: true, Code: code})
		return
	}
	s.mu.Lock()
	s.running[r.ID] = c
	s.mu.Unlock()
	go func() { // ends with the command; the process may end before
		_ = c.Wait() // the state says it
		s.mu.Lock()
		delete(s.running, r.ID)
		s.mu.Unlock()
		s.reply(agentReply{ID: r.ID, End: true, Code: exitCode(c.ProcessState)})
	}()
}

// exitCode is ExitError.Code of a process.
func exitCode(p *os.ProcessState) int {
	if w, ok := p.Sys().(syscall.WaitStatus); ok && w.Signaled() {
		return 128 + int(w.Signal())
	}
	return p.ExitCode()
}

// end kills a command's process group.
func (s *agentServer) end(id uint64) {
	s.mu.Lock()
	c := s.running[id]
	s.mu.Unlock()
	if c == nil {
		return
	}
	group := -c.Process.Pid
	_ = syscall.Kill(group, syscall.SIGTERM) // it may have ended
	time.AfterFunc(killGrace, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.running[id] == c {
			_ = syscall.Kill(group, syscall.SIGKILL)
		}
	})
}

func (s *agentServer) file(r agentRequest) {
	end := agentReply{ID: r.ID, End: true}
	var err error
	switch r.Op {
	case "read":
		err = readTo(agentOutput{s, r.ID, false}, r.Path)
	case "stat":
		end.Info, err = statHere(r.Path)
	case "write":
		err = replaceHere(r.Path, r.Data, r.Mode)
	case "append":
		err = appendHere(r.Path, r.Data)
	case "remove":
		if err = os.Remove(r.Path); errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
	default:
		err = fmt.Errorf("unknown operation %q", r.Op)
	}
	if err != nil {
		end.Absent = errors.Is(err, fs.ErrNotExist) && (r.Op == "read" || r.Op == "stat")
		if inner, ok := errors.AsType[*fs.PathError](err); ok {
			err = inner.Err // the caller knows the path
		}
		end.Fault = err.Error()
	}
	s.reply(end)
}

func readTo(w io.Writer, name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.CopyBuffer(struct{ io.Writer }{w}, struct{ io.Reader }{io.LimitReader(f, MaxFileSize+1)}, make([]byte, maxLine/2))
	return err
}

func statHere(name string) (*Info, error) {
	f, err := os.Lstat(name)
	if err != nil {
		return nil, err
	}
	info := &Info{Mode: f.Mode(), Size: f.Size()}
	if s, ok := f.Sys().(*syscall.Stat_t); ok {
		info.UID, info.GID = int(s.Uid), int(s.Gid)
	}
	if f.Mode()&fs.ModeSymlink != 0 {
		info.Link, err = os.Readlink(name)
	}
	return info, err
}

// replaceHere does what writeScript does.
func replaceHere(name string, data []byte, mode fs.FileMode) error {
	if f, err := os.Lstat(name); err == nil && f.IsDir() {
		return fmt.Errorf("%s: is a directory", name)
	}
	dir := filepath.Dir(name)
	if err := makeAbove(dir); err != nil {
		return err
	}
	return atomicfile.Write(name, data, mode)
}

func appendHere(name string, data []byte) error {
	f, err := os.OpenFile(name, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

// makeAbove makes directories with mode 0755, whatever the umask is.
func makeAbove(dir string) error {
	if _, err := os.Stat(dir); err == nil || dir == "/" {
		return err
	}
	if err := makeAbove(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		if errors.Is(err, fs.ErrExist) { // another process created it
			return nil
		}
		return err
	}
	return os.Chmod(dir, 0o755) //nolint:gosec // the usual mode of a directory
}
