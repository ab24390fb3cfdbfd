package command

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// stdio stands for standard input or output in place of a file name.
const stdio = "-"

// readInput reads the text of a file that the user has named, or of standard input for "-". Every error names the file.
func readInput(cmd *cobra.Command, file string, limit int) (text []byte, err error) {
	if file == stdio {
		text, err = cli.AwaitInput(cmd, func(in io.Reader) ([]byte, error) { return plaintext.Read(in, limit) })
	} else {
		text, err = plaintext.ReadFile(file, limit)
	}
	if _, named := errors.AsType[*os.PathError](err); err != nil && !named {
		return nil, fmt.Errorf("%s: %w", inputName(file), err)
	}
	return text, err
}

// inputName is what messages call a file of readInput.
func inputName(file string) string {
	if file == stdio {
		return "standard input"
	}
	return file
}

// readPEM is readInput for a command that may read a passphrase afterwards. On standard input, the passphrase is the
// line after the PEM block; without such a line, readSecret asks on the controlling terminal.
func readPEM(cmd *cobra.Command, file string, limit int) ([]byte, error) {
	text, err := readInput(cmd, file, limit)
	if file != stdio || err != nil || cli.IsTerminal(cmd.InOrStdin()) {
		return text, err
	}
	cmd.SetIn(exhaustedInput{})
	end := pemEnd.FindIndex(text)
	if end != nil && len(bytes.TrimSpace(text[end[1]:])) > 0 { // the text after the PEM block becomes the input of readSecret
		cmd.SetIn(bytes.NewReader(text[end[1]:]))
		return text[:end[1]], nil
	}
	return text, nil
}

var pemEnd = regexp.MustCompile(`-----END [A-Z ]+-----.*\n`)

// exhaustedInput replaces standard input after a file was read from it. readSecret recognises this type, and then asks
// on the controlling terminal.
type exhaustedInput struct{}

func (exhaustedInput) Read([]byte) (int, error) { return 0, io.EOF }
