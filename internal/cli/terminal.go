package cli

import (
	"cmp"
	"io"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

// IsTerminal reports whether stream (a reader or writer) is a terminal, so that colours and redrawn lines make sense.
// What is not an open file is not a terminal, and neither is /dev/null.
func IsTerminal(stream any) bool {
	f, ok := stream.(interface{ Fd() uintptr })
	return ok && term.IsTerminal(int(f.Fd()))
}

// OpenTerminal opens the terminal of the process, for a prompt while standard input is redirected. Windows needs write
// access to turn the echo off.
func OpenTerminal() (*os.File, error) { return os.OpenFile(terminalPath, os.O_RDWR, 0) }

// Width returns the number of columns of a terminal, and 0 for any other stream, whose lines must not be folded.
func Width(stream any) int {
	const usual = 80 // a serial console reports no size
	if !IsTerminal(stream) {
		return 0
	}
	columns, _, _ := term.GetSize(int(stream.(interface{ Fd() uintptr }).Fd())) // After an error, columns is not positive.
	return cmp.Or(max(columns, 0), usual)
}

// AwaitInput runs read on standard input, and returns early at Ctrl-C.
func AwaitInput[T any](cmd *cobra.Command, read func(io.Reader) (T, error)) (none T, _ error) {
	type answer struct {
		value T
		err   error
	}
	in, answered := cmd.InOrStdin(), make(chan answer, 1)
	go func() { // ends with the input, or with the process after an interrupt
		value, err := read(in)
		answered <- answer{value, err}
	}()
	select {
	case a := <-answered:
		return a.value, a.err
	case <-cmd.Context().Done():
		return none, cmd.Context().Err()
	}
}
