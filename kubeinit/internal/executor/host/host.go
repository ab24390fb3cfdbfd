// Package host runs commands on the machines of a cluster, and reads and writes their files.
//
// The interface Host has these implementations, which all pass the same contract test:
//   - SSH reaches a machine with the user's OpenSSH client, or with a built-in client. The machine needs only sh and
//     coreutils, and no SFTP server or agent.
//   - Agent speeds up another Host with a long-running helper process.
//   - Local is the machine on which kubeinit runs.
//   - Package hosttest has an in-memory machine.
//
// RunUnit runs a long command as a systemd unit, which outlives the connection.
//
// The package uses these terms:
//   - The built-in client is golang.org/x/crypto/ssh. It is used if there is no ssh in PATH, or on request.
//   - The preamble is a short shell script that SSH and Local run before each command. It prints a line with a random
//     word, the mark, and with the command's process group. That line shows that the login shell and sudo have succeeded,
//     and that the command's own output begins.
package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
)

// Host is a machine on which kubeinit works as root. All methods are safe for concurrent use.
type Host interface {
	// Name is the host's name in the inventory.
	Name() string
	// Run runs a command and waits for it. If the exit status is not 0, Run returns the output and an *ExitError.
	// If the connection broke, the error matches ErrLost, and the command may still be running.
	// If ctx ends, the command's process group gets SIGTERM, and SIGKILL three seconds later.
	Run(ctx context.Context, c Command) (Output, error)
	// ReadFile reads a file of at most 16 MiB. The error matches
	// fs.ErrNotExist if there is none.
	ReadFile(ctx context.Context, path string) ([]byte, error)
	// Stat describes a file and does not follow a symbolic link. The error
	// matches fs.ErrNotExist if there is none.
	Stat(ctx context.Context, path string) (Info, error)
	// WriteFile atomically replaces a file or a symbolic link, and creates missing parent directories with mode 0755.
	// The file belongs to root, and has exactly the given mode.
	WriteFile(ctx context.Context, path string, data []byte, mode fs.FileMode) error
	// Upload is WriteFile for a large file of a known size. If r yields another number of bytes, nothing is replaced.
	Upload(ctx context.Context, path string, r io.Reader, size int64, mode fs.FileMode) error
	// Remove removes a file, symbolic link or empty directory. A missing file is not an error.
	Remove(ctx context.Context, path string) error
	// Close ends the connection and all calls in progress. Calls after it return an error that matches net.ErrClosed.
	Close() error
}

// Command is what Run runs.
type Command struct {
	// Args are the program, which is looked up in PATH, and its arguments; no
	// shell interprets them. They never hold a secret, because
	// every user of the host can see them.
	Args []string
	// Env is added to the environment, as KEY=value. It holds no secrets either. LC_ALL is C unless Env sets it.
	Env []string
	// Stdin may hold secrets. nil is an empty input. If the command ends before it has read everything, a Read may still
	// be in progress when Run returns.
	Stdin io.Reader
	// Output, which may be nil, gets each line of standard output and standard error as it arrives. Its calls do not
	// overlap. Bytes that are not UTF-8 are replaced, and a line is split after 64 KiB.
	Output func(line string)
	// Secret keeps the output out of logs and errors: ExitError.Tail is empty.
	Secret bool
	// Limit is how many bytes of each output are kept; 0 means 1 MiB.
	Limit int
}

// Output is what a command wrote, from its beginning.
type Output struct {
	Stdout, Stderr string
	// Truncated says that there was more than Command.Limit.
	Truncated bool
}

// Info describes a file.
type Info struct {
	Mode     fs.FileMode
	Size     int64
	UID, GID int
	Link     string // what a symbolic link points to
}

// ErrLost is the cause of the error of a call whose connection broke. The operation may or may not have taken
// effect. The next call reconnects.
var ErrLost = errors.New("connection lost")

// ExitError is a command that ran and did not succeed.
type ExitError struct {
	Host string
	Args []string
	// Code is the exit status, or 128 plus the number of the signal that ended the command.
	Code int
	// Tail are the last lines, at most 20, of both outputs.
	Tail []string
}

// Error names the host, the command, its exit status and the last line of its output.
func (e *ExitError) Error() string {
	text := fmt.Sprintf("%s: %s: exit status %d", e.Host, strings.Join(e.Args, " "), e.Code)
	if len(e.Tail) > 0 {
		text += ": " + e.Tail[len(e.Tail)-1]
	}
	return text
}
