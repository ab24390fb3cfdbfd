package host

import (
	"bytes"
	"strconv"
	"strings"
	"sync"
)

const (
	defaultLimit = 1 << 20  // bytes of output kept
	maxLine      = 64 << 10 // bytes after which an unfinished line is delivered
	tailLines    = 20       // lines in ExitError.Tail
)

// capture builds the result of Host.Run from the two outputs of a command. Each output is a stream, which drops
// everything up to the line that the preamble prints, stores the rest up to a limit, and splits it into lines. The
// streams share a collector, which keeps the last lines and passes every line to Command.Output.
type capture struct {
	*collector
	command        Command
	stdout, stderr *stream
}

// newCapture returns the capture for a command. mark is the random word that the preamble prints, or "" if the command
// runs without the preamble.
func newCapture(c Command, mark string) *capture {
	lines := newCollector(c.Output)
	return &capture{lines, c, lines.stream(mark, c.Limit), lines.stream(mark, c.Limit)}
}

// end stops the capture and returns the outputs. began reports whether the preamble's line arrived on either output.
func (p *capture) end() (out Output, began bool) {
	var stdoutBegan, stderrBegan bool
	out.Stdout, stdoutBegan = p.stdout.end()
	out.Stderr, stderrBegan = p.stderr.end()
	out.Truncated = p.stdout.truncated || p.stderr.truncated
	return out, stdoutBegan || stderrBegan
}

// exitError returns the *ExitError of an exit status, or nil for the status 0. The caller has called end.
func (p *capture) exitError(host string, code int) error {
	if code == 0 {
		return nil
	}
	e := &ExitError{Host: host, Args: p.command.Args, Code: code}
	if !p.command.Secret {
		e.Tail = p.tail
	}
	return e
}

// collector has the state that the two streams of a command share.
type collector struct {
	mu     sync.Mutex    // guards the fields below, both streams, and the calls of output
	output func(string)  // Command.Output
	tail   []string      // the last tailLines lines
	group  int           // the command's process group; 0 until the preamble's line has arrived
	began  chan struct{} // closed when group is known
}

func newCollector(output func(string)) *collector {
	return &collector{output: output, began: make(chan struct{})}
}

// stream is one of the two outputs. It is an io.Writer.
type stream struct {
	shared    *collector
	mark      string       // the word of the preamble; empty once its line has arrived, or if there is no preamble
	limit     int          // the most bytes in kept
	kept      bytes.Buffer // the beginning of the output
	truncated bool         // the output was longer than limit
	partial   []byte       // the unfinished line; while mark is set, the text that is searched for mark
	ended     bool         // end was called, so Write discards its input
}

func (c *collector) stream(mark string, limit int) *stream {
	if limit <= 0 {
		limit = defaultLimit
	}
	return &stream{shared: c, mark: mark, limit: limit}
}

// Write never fails.
func (s *stream) Write(p []byte) (int, error) {
	s.shared.mu.Lock()
	defer s.shared.mu.Unlock()
	n := len(p)
	if s.ended {
		return n, nil
	}
	if s.mark != "" {
		p = s.skipPreamble(p)
	}
	s.keep(p)
	return n, nil
}

// skipPreamble looks for the preamble's line "MARK GROUP". Until that line is complete, it buffers p and returns nil.
// It then records the process group, and returns the bytes after the line.
func (s *stream) skipPreamble(p []byte) []byte {
	s.partial = append(s.partial, p...)
	_, rest, ok := bytes.Cut(s.partial, []byte(s.mark+" "))
	if !ok {
		// Keep only the end of the text, in which the mark may have begun.
		if len(s.partial) > maxLine {
			s.partial = append(s.partial[:0], s.partial[len(s.partial)-maxLine:]...)
		}
		return nil
	}
	number, rest, ok := bytes.Cut(rest, []byte("\n"))
	if !ok {
		return nil
	}
	select {
	case <-s.shared.began: // The line arrives on both streams, and the first line counts.
	default:
		s.shared.group, _ = strconv.Atoi(string(number)) // a malformed number gives 0, which kill does not signal
		close(s.shared.began)
	}
	s.mark, s.partial = "", nil
	return rest
}

// keep stores p up to the limit, and delivers each line that p completes.
func (s *stream) keep(p []byte) {
	if room := s.limit - s.kept.Len(); len(p) > room {
		s.kept.Write(p[:room])
		s.truncated = true
	} else {
		s.kept.Write(p)
	}
	for len(p) > 0 {
		line, rest, ended := bytes.Cut(p, []byte("\n"))
		s.partial = append(s.partial, line...)
		if ended || len(s.partial) >= maxLine {
			s.flush()
		}
		p = rest
	}
}

// flush delivers the completed line.
func (s *stream) flush() {
	line := strings.ToValidUTF8(strings.TrimSuffix(string(s.partial), "\r"), "\ufffd")
	s.partial = s.partial[:0]
	s.shared.tail = append(s.shared.tail, line)
	if n := len(s.shared.tail); n > tailLines {
		s.shared.tail = append(s.shared.tail[:0], s.shared.tail[n-tailLines:]...)
	}
	if s.shared.output != nil {
		s.shared.output(line)
	}
}

// end delivers an unterminated last line and returns the stored output. began is false if the preamble never
// arrived. The output is then the text that arrived instead.
func (s *stream) end() (text string, began bool) {
	s.shared.mu.Lock()
	defer s.shared.mu.Unlock()
	began = s.mark == ""
	if !began {
		p := s.partial
		s.mark, s.partial = "", nil
		s.keep(p)
	}
	if len(s.partial) > 0 {
		s.flush()
	}
	s.ended = true
	return s.kept.String(), began
}
