package host

import (
	"context"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// Prompter lets one host at a time prompt the user, and keeps the sudo password in memory. All hosts share that password,
// so the user types it once, and again only if a host refuses it.
type Prompter struct {
	out  io.Writer
	read func(context.Context) (string, error) // nil: only ssh can prompt, through SSH_ASKPASS
	turn chan struct{}                         // holds a value during a prompt, and guards password

	password *string // the last one typed
}

// NewPrompter returns a Prompter that writes to out. read reads a password and may be nil.
func NewPrompter(out io.Writer, read func(context.Context) (string, error)) *Prompter {
	return &Prompter{out: out, read: read, turn: make(chan struct{}, 1)}
}

// acquire waits until no other host prompts the user. The caller calls release after its prompt.
func (p *Prompter) acquire(ctx context.Context) (release func(), err error) {
	select {
	case p.turn <- struct{}{}:
		return func() { <-p.turn }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// sudoPassword returns the password that was typed last. refused is the password that this host has just refused, or nil.
// sudoPassword prompts if no password has been typed yet, or if the last password is the refused password.
func (p *Prompter) sudoPassword(ctx context.Context, login string, refused *string) (*string, error) {
	release, err := p.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	// The comparison is of pointers, so it shows whether the user has typed a password since refused was returned.
	if p.password != refused {
		return p.password, nil
	}
	if refused == nil {
		fmt.Fprintf(p.out, "sudo password of %s (also sent to other hosts that ask for one): ", login)
	} else {
		fmt.Fprintf(p.out, "That password was refused. sudo password of %s: ", login)
	}
	text, err := p.read(ctx)
	fmt.Fprintln(p.out)
	if err != nil {
		return nil, err
	}
	p.password = &text
	return p.password, nil
}

// readPassword reads a line from a terminal without echo.
func readPassword(ctx context.Context, terminal *os.File) (string, error) {
	fd := int(terminal.Fd())
	state, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	var line []byte
	done := make(chan error, 1)
	go func() { // ends with the line, or with the process
		var err error
		line, err = term.ReadPassword(fd)
		done <- err
	}()
	select {
	case err := <-done:
		return string(line), err
	case <-ctx.Done():
		_ = term.Restore(fd, state) // turns the echo on again, if the terminal is still there
		return "", context.Cause(ctx)
	}
}
