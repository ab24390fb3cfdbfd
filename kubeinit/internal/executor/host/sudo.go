package host

import (
	"bytes"
	"context"
	"io"
	"strings"
)

// sudoTries is how many passwords a host gets, as many as sudo's own passwd_tries.
const sudoTries = 3

// sudoArgs are the words before a command that make it run as root; none for root itself.
// If a user can be asked, sudo reads a password from standard input after printing prompt.
func (h *SSH) sudoArgs(c *connection, prompt string) []string {
	switch {
	case !h.usesSudo(c):
		return nil
	case h.canPrompt():
		return []string{"sudo", "-S", "-p", prompt, "--"}
	}
	return []string{"sudo", "-n", "--"}
}

// usesSudo is also true for a user that ssh_config chose, of which the inventory cannot know.
func (h *SSH) usesSudo(c *connection) bool {
	return h.config.Sudo || h.config.User == "" && c.user != "root"
}

func (h *SSH) canPrompt() bool { return h.config.Prompter != nil && h.config.Prompter.read != nil }

// promptWatcher signals each of sudo's prompts in what is written to it.
type promptWatcher struct {
	prompt []byte
	rest   []byte // may be the beginning of a prompt
	seen   chan struct{}
}

// Write never fails.
func (w *promptWatcher) Write(p []byte) (int, error) {
	w.rest = append(w.rest, p...)
	if bytes.Contains(w.rest, w.prompt) {
		w.rest = nil
		select {
		case w.seen <- struct{}{}:
		default:
		}
	}
	w.rest = w.rest[max(0, len(w.rest)-len(w.prompt)):]
	return len(p), nil
}

// answerSudo answers sudo's prompts until the command begins, and reports whether it did. The
// password is sent only after a prompt, so the command never reads it.
func (r *run) answerSudo(ctx context.Context, stdin io.Writer, ended <-chan struct{}) bool {
	var sent *string
	for try := 0; ; try++ {
		select {
		case <-r.out.began:
			if sent != nil {
				r.h.password.Store(sent)
			}
			return true
		case <-ended:
			return false
		case <-r.prompts.seen:
		}
		if try == sudoTries {
			return false
		}
		next := r.h.password.Load()
		if next == nil || try > 0 {
			var err error
			if next, err = r.h.config.Prompter.sudoPassword(ctx, r.conn.user+"@"+r.h.Name(), sent); err != nil {
				return false
			}
		}
		sent = next
		if _, err := io.WriteString(stdin, *sent+"\n"); err != nil {
			return false
		}
	}
}

// notBegun explains why not even our shell was run.
func (h *SSH) notBegun(c *connection, output string) error {
	said := output[strings.LastIndexByte(output, '\n')+1:]
	switch {
	case !h.usesSudo(c):
		return h.errorf("the login shell of user %s runs no commands: %s", c.user, said)
	case strings.Contains(said, "must have a tty"):
		return h.errorf("sudo requires a terminal of user %s; allow it without one: Defaults:%[1]s !requiretty in /etc/sudoers.d/kubeinit", c.user)
	case strings.Contains(said, "password") && !h.canPrompt():
		return h.errorf("sudo asks user %s for a password; run kubeinit in a terminal, or allow it without one: %[1]s ALL=(ALL) NOPASSWD: ALL in /etc/sudoers.d/kubeinit", c.user)
	}
	return h.errorf("sudo as user %s: %s", c.user, said)
}
