package command

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// withConfirmation adds the flags --yes, for confirm, and --run to a command.
func withConfirmation(p *paths, cmd *cobra.Command) *cobra.Command {
	cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	p.addRun(cmd)
	return cmd
}

// confirm asks for confirmation, unless --yes was given.
func confirm(cmd *cobra.Command) error {
	if yes, _ := cmd.Flags().GetBool("yes"); yes {
		return nil
	}
	refused := errors.New("nothing was changed")
	if !cli.IsTerminal(cmd.InOrStdin()) {
		return cli.Hint(refused, "cannot ask for confirmation: standard input is not a terminal; add --yes")
	}
	fmt.Fprint(cmd.ErrOrStderr(), "Continue? [yes/no] ")
	word, err := cli.AwaitInput(cmd, readLine)
	if word = strings.ToLower(word); err == nil && word != "yes" && word != "y" {
		return refused
	}
	return err
}

func readLine(in io.Reader) (string, error) {
	line, _ := bufio.NewReader(io.LimitReader(in, maxTicket)).ReadString('\n') // empty input means no
	return strings.TrimSpace(line), nil
}

// readSecret reads the last line of piped input, or prompts on a terminal without echo. If readPEM has used up standard
// input, readSecret prompts on the controlling terminal.
func readSecret(cmd *cobra.Command, prompt string) (string, error) {
	terminal, isFile := cmd.InOrStdin().(*os.File)
	if _, exhausted := cmd.InOrStdin().(exhaustedInput); exhausted {
		var err error
		if terminal, err = cli.OpenTerminal(); err != nil {
			return "", cli.Hint(fmt.Errorf("cannot ask for the %s: there is no terminal", prompt), "give it on standard input, in the line after the file")
		}
		defer terminal.Close()
		isFile = true
	}
	if !isFile || !cli.IsTerminal(terminal) {
		text, err := cli.AwaitInput(cmd, func(in io.Reader) (string, error) {
			text, _ := plaintext.Read(in, maxTicket) // unreadable input counts as a wrong secret
			return strings.TrimSpace(string(text)), nil
		})
		return text[strings.LastIndex(text, "\n")+1:], err
	}
	fd := int(terminal.Fd())
	state, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	defer func() { _ = term.Restore(fd, state) }() // Ctrl-C would otherwise leave the echo off
	fmt.Fprint(cmd.ErrOrStderr(), prompt, ": ")
	defer fmt.Fprintln(cmd.ErrOrStderr())
	return cli.AwaitInput(cmd, func(io.Reader) (string, error) {
		text, _ := term.ReadPassword(fd) // unreadable input counts as a wrong secret
		return strings.TrimSpace(string(text)), nil
	})
}
