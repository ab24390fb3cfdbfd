package host

import (
	"context"
	"errors"
	"io"
)

// Coprocess is a long-running command that reads requests from its standard input, one per line. Its replies go to
// Command.Output. It is safe for concurrent use.
type Coprocess struct {
	lines chan []byte // from Send to the goroutine that writes the standard input
	stop  context.CancelFunc
	done  chan struct{}
	err   error // set before done is closed
}

// ErrExited is the error of Send after the coprocess has exited.
var ErrExited = errors.New("the agent exited")

// StartCoprocess runs c, whose Stdin it sets, until ctx ends or Stop is called.
func StartCoprocess(ctx context.Context, h Host, c Command) *Coprocess {
	ctx, stop := context.WithCancel(ctx)
	p := &Coprocess{lines: make(chan []byte), stop: stop, done: make(chan struct{})}
	in, w := io.Pipe()
	c.Stdin = in
	context.AfterFunc(ctx, func() { _ = w.Close() }) // also ends a write that the command does not read
	go func() {                                      // ends with ctx
		for {
			select {
			case line := <-p.lines:
				_, _ = w.Write(line) // fails only when ctx has ended
			case <-ctx.Done():
				return
			}
		}
	}()
	go func() { // ends with the command
		defer close(p.done)
		defer stop()
		_, p.err = h.Run(ctx, c)
		if p.err == nil {
			p.err = ErrExited
		}
	}()
	return p
}

// Send writes a line, to which it adds the newline. The error is ErrExited or the cause of ctx.
func (p *Coprocess) Send(ctx context.Context, line []byte) error {
	select {
	case p.lines <- append(line, '\n'):
		return nil
	case <-p.done:
		return ErrExited
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Stop closes the standard input of the command and ends the command. It does not wait.
func (p *Coprocess) Stop() { p.stop() }

// Done is closed when the command has ended.
func (p *Coprocess) Done() <-chan struct{} { return p.done }

// Wait waits for the end of the command, and returns the reason.
func (p *Coprocess) Wait() error {
	<-p.done
	return p.err
}
