package command

import (
	"io"
	"strings"
	"testing"
)

// A terminal hands over line by line.
func TestAskedForATicketItSaysWhatIsMissing(t *testing.T) {
	lines := []io.Reader{strings.NewReader("hello\n"), strings.NewReader("\n"), strings.NewReader("\n"), neverRead{t}}
	var said []string
	_, err := findTicket(io.MultiReader(lines...), true, func(err error) { said = append(said, err.Error()) })
	if err == nil || len(said) != 1 || !strings.HasPrefix(said[0], "not a ticket") {
		t.Errorf("got %v, said %q", err, said)
	}
}

type neverRead struct{ t *testing.T }

func (r neverRead) Read([]byte) (int, error) {
	r.t.Error("reads on after two empty lines")
	return 0, io.EOF
}
