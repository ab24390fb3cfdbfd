package host

import (
	"bytes"
	"strconv"
	"strings"
	"sync"
)

const (
	defaultLimit = 1 << 20 // bytes of output kept
	maxLine      = 64 << 10
	tailLines    = 20
)

// capture makes the result of Host.Run from the outputs of a command.
type capture struct {
	*collector
	c              Command
	stdout, stderr *stream
}

// newCapture returns the capture of a command. mark is the word of its preamble; empty: it has no preamble.
func newCapture(c Command, mark string) *capture {
	lines := newCollector(c.Output)
	return &capture{lines, c, lines.stream(mark, c.Limit), lines.stream(mark, c.Limit)}
}

// end returns the outputs, and whether the preamble arrived.
func (p *capture) end() (out Output, began bool) {
	var first, second bool
	out.Stdout, first = p.stdout.end()
	out.Stderr, second = p.stderr.end()
	out.Truncated = p.stdout.cut || p.stderr.cut
	return out, first || second
}

// exitError returns the *ExitError of an exit status, or nil for the status 0. The caller has called end.
func (p *capture) exitError(host string, code int) error {
	if code == 0 {
		return nil
	}
	e := &ExitError{Host: host, Args: p.c.Args, Code: code}
	if !p.c.Secret {
		e.Tail = p.tail
	}
	return e
}

// collector gets both outputs of a command.
type collector struct {
	mu     sync.Mutex // guards all below, and the calls of output
	output func(string)
	tail   []string
	group  int           // process group; 0 until the preamble came
	began  chan struct{} // closed when group is known
}

func newCollector(output func(string)) *collector {
	return &collector{output: output, began: make(chan struct{})}
}

// stream is one of the two outputs. It is an io.Writer.
type stream struct {
	c       *collector
	mark    string // empty: the preamble has passed, or there is none
	limit   int
	kept    bytes.Buffer
	cut     bool
	partial []byte // a line without its end
	ended   bool   // what comes now comes too late
}

func (c *collector) stream(mark string, limit int) *stream {
	if limit <= 0 {
		limit = defaultLimit
	}
	return &stream{c: c, mark: mark, limit: limit}
}

// Write never fails.
func (s *stream) Write(p []byte) (int, error) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	n := len(p)
	if s.ended {
		return n, nil
	}
	if s.mark != "" {
		p = s.skip(p)
	}
	s.keep(p)
	return n, nil
}

// skip drops what stands before and on the line of the preamble, and returns
// the rest.
func (s *stream) skip(p []byte) []byte {
	s.partial = append(s.partial, p...)
	_, rest, ok := bytes.Cut(s.partial, []byte(s.mark+" "))
	if !ok {
		if most := maxLine; len(s.partial) > most {
			s.partial = append(s.partial[:0], s.partial[len(s.partial)-most:]...)
		}
		return nil
	}
	number, rest, ok := bytes.Cut(rest, []byte("\n"))
	if !ok {
		return nil
	}
	if s.c.group == 0 {
		s.c.group, _ = strconv.Atoi(string(number))
		close(s.c.began)
	}
	s.mark, s.partial = "", nil
	return rest
}

func (s *stream) keep(p []byte) {
	if room := s.limit - s.kept.Len(); len(p) > room {
		s.kept.Write(p[:room])
		s.cut = true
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
	s.c.tail = append(s.c.tail, line)
	if n := len(s.c.tail); n > tailLines {
		s.c.tail = append(s.c.tail[:0], s.c.tail[n-tailLines:]...)
	}
	if s.c.output != nil {
		s.c.output(line)
	}
}

// end delivers an unterminated last line and returns the stored output. began is false if the preamble never
// arrived. The output is then the text that arrived instead.
func (s *stream) end() (text string, began bool) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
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
