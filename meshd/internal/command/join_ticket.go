package command

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// maxTicket bounds what is read from standard input: a ticket object of 8 KiB
// (docs/dev/protocol.md, section 2) and a seed in base64, doubled.
const maxTicket = 32 << 10

// readTicket reads standard input until it holds a complete ticket, so that a user who pastes
// one need not end the input.
func readTicket(cmd *cobra.Command) (core.Ticket, error) {
	interactive := cli.IsTerminal(cmd.InOrStdin())
	if interactive {
		fmt.Fprintln(cmd.ErrOrStderr(), "paste the ticket, from pm1- to its end, and press Enter (three times to give up):")
	}
	return cli.AwaitInput(cmd, func(in io.Reader) (core.Ticket, error) {
		return findTicket(in, interactive, func(missing error) { fmt.Fprintf(cmd.ErrOrStderr(), "not yet: %v\n", missing) })
	})
}

// findTicket reads r until a ticket is complete or r ends. If the input is interactive, one empty line makes findTicket
// call reportMissing with what the ticket still lacks, and two empty lines end the input.
func findTicket(r io.Reader, interactive bool, reportMissing func(error)) (core.Ticket, error) {
	var got []byte
	chunk := make([]byte, 4<<10)
	for {
		n, err := r.Read(chunk)
		got = append(got, chunk[:n]...)
		gaveUp := interactive && bytes.HasSuffix(got, []byte("\n\n\n"))
		ended := errors.Is(err, io.EOF) || gaveUp
		switch {
		case err != nil && !ended:
			return core.Ticket{}, fmt.Errorf("read ticket: %w", err)
		case len(got) > maxTicket:
			return core.Ticket{}, fmt.Errorf("standard input has more than %d bytes; want a ticket alone", maxTicket)
		}
		ticket, err := ticketIn(got)
		if err == nil || ended {
			return ticket, err
		}
		if interactive && bytes.HasSuffix(got, []byte("\n\n")) {
			reportMissing(err)
		}
	}
}

// ticketIn decodes the text that was read from standard input, and parses the ticket in it.
func ticketIn(b []byte) (core.Ticket, error) {
	text, err := plaintext.Decode(b)
	if err != nil {
		return core.Ticket{}, fmt.Errorf("standard input: %w", err)
	}
	if len(bytes.TrimSpace(text)) == 0 {
		return core.Ticket{}, errors.New("standard input is empty; want a ticket")
	}
	return parseTicket(string(text))
}

// ticketArgument reads a ticket from the command line.
func ticketArgument(arg string) (core.Ticket, error) {
	if info, err := os.Stat(arg); err == nil && !info.IsDir() {
		return core.Ticket{}, cli.Hint(fmt.Errorf("%s is a file; want the ticket itself, or - for standard input", arg),
			"meshd join - < "+textfmt.ShellWord(arg))
	}
	return parseTicket(arg)
}

func parseTicket(text string) (core.Ticket, error) {
	ticket, err := core.ParseTicket(text)
	return ticket, cli.Hint(err, "copy the ticket again, or ask for a new one (meshd ticket on an issuer)")
}
