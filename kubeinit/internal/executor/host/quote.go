package host

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Quote quotes and joins words, so that a POSIX shell reads exactly these words, whatever they contain. The exception is
// the NUL byte, which no shell word can hold. Quote keeps that byte, and Command.Validate refuses a command that has one.
func Quote(words ...string) string {
	return textfmt.ShellWords(safePunctuation, words...)
}

// safePunctuation needs no quotes in any shell, which keeps logged commands readable.
// The character "=" is not safe, because "=" can begin an assignment.
const safePunctuation = "_./:@%,-"

// maxCommand is the length of the longest command line in bytes. An SSH server passes the line to the shell as one
// argument, and Linux limits an argument to 128 KiB (MAX_ARG_STRLEN).
const maxCommand = 128<<10 - 1

var envForm = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*=`)

// Validate refuses a command that no host could run as intended.
func (c Command) Validate() error {
	if len(c.Args) == 0 || c.Args[0] == "" {
		return errors.New("a command without a program")
	}
	if strings.HasPrefix(c.Args[0], "-") {
		return fmt.Errorf("program %q: want a name that does not begin with \"-\"", c.Args[0])
	}
	for _, a := range c.Args {
		if strings.ContainsRune(a, 0) {
			return fmt.Errorf("argument %q: contains a NUL byte", a)
		}
	}
	for _, e := range c.Env {
		if !envForm.MatchString(e) || strings.ContainsRune(e, 0) {
			return fmt.Errorf("environment %q: want KEY=value without NUL bytes", e)
		}
	}
	return nil
}

// preamble is the start of the script around each command. It prints the line "MARK GROUP" on both outputs. MARK is the
// random word in $1, and shows where the command's output begins. Earlier output, such as a greeting from the user's
// start-up files, is not the command's. GROUP is the process group that must be signalled to end the command.
//
// The preamble also extends no_proxy. pam_env gives logins the HTTP proxy of /etc/environment, which package managers need.
// kubectl and kubeadm must bypass that proxy for the cluster's own names, which are in $2. The preamble sets both
// spellings of the variable, because Go prefers NO_PROXY to no_proxy.
const preamble = `read -r _ _ _ _ g _ </proc/$$/stat
echo "$1 ${g:-$$}"
echo "$1 ${g:-$$}" >&2
[ -z "$https_proxy$HTTPS_PROXY$http_proxy$HTTP_PROXY" ] || export no_proxy="$2${no_proxy:+,$no_proxy}" NO_PROXY="$2${NO_PROXY:+,$NO_PROXY}${no_proxy:+,$no_proxy}"
shift 2
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C
export PATH LC_ALL
`

// shellLine returns the command line that an SSH server gets for c. mark is the random word for the preamble, and sudo
// are the words that make the command run as root. noProxy are the names that bypass an HTTP proxy.
//
// The command runs in a POSIX script, after the preamble. But the server passes the line to the login shell, which may be
// tcsh or fish and then quotes differently. The line therefore carries the script in an encoding that all shells leave
// alone between single quotes, and sh decodes the script:
//
//	exec [sudo ...] sh -c 'eval "$(printf %b "$1")"' sh 'ENCODED SCRIPT'
func (c Command) shellLine(mark string, sudo, noProxy []string) (string, error) {
	if err := c.Validate(); err != nil {
		return "", err
	}
	direct := strings.Join(append([]string{"localhost", "127.0.0.1", "::1"}, noProxy...), ",")
	var b strings.Builder
	b.WriteString("set -- " + Quote(mark, direct) + " " + Quote(c.Args...) + "\n" + preamble)
	for _, e := range c.Env {
		key, value, _ := strings.Cut(e, "=")
		b.WriteString("export " + key + "=" + Quote(value) + "\n")
	}
	b.WriteString(`exec "$@"`)
	text := "exec " + Quote(slices.Concat(sudo, []string{"sh", "-c", `eval "$(printf %b "$1")"`, "sh", escape(b.String())})...)
	if len(text) > maxCommand {
		return "", fmt.Errorf("a command of %d bytes: want at most %d; pass long data on standard input", len(text), maxCommand)
	}
	return text, nil
}

// escape encodes a script for printf's %b. It escapes each byte that is not printable ASCII, or that some shell treats
// specially between single quotes.
func escape(script string) string {
	var b strings.Builder
	for _, c := range []byte(script) {
		switch {
		case c == '\n':
			b.WriteString(`\n`)
		case c < ' ' || c > '~' || c == '\'' || c == '\\' || c == '!':
			fmt.Fprintf(&b, `\0%03o`, c)
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}
