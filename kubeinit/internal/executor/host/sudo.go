package host

import (
	"bytes"
	"context"
	"io"
	"strings"
)

// sudoTries is how many passwords a host gets, as many as sudo's own passwd_tries.
const sudoTries = 3

// sudoArgs returns the words before a command that make it run as root, or nil if the connection needs no sudo.
// If a user can be asked, sudo prints prompt and reads a password from standard input.
func (h *SSH) sudoArgs(c *connection, prompt string) []string {
	switch {
	case !h.usesSudo(c):
		return nil
	case h.canPrompt():
		return []string{"sudo", "-S", "-p", prompt, "--"}
	}
	return []string{"sudo", "-n", "--"}
}

// usesSudo reports whether commands run through sudo. Without Config.Sudo, that is the case if ssh_config chose a user
// other than root, because the inventory cannot know about that choice.
func (h *SSH) usesSudo(c *connection) bool {
	sshConfigChoseOtherUser := h.config.User == "" && c.user != "root"
	return h.config.Sudo || sshConfigChoseOtherUser
}

// canPrompt reports whether kubeinit can ask the user for the password of sudo.
func (h *SSH) canPrompt() bool { return h.config.Prompter != nil && h.config.Prompter.read != nil }

// promptWatcher gets a command's standard error, and detects sudo's password prompts in it.
type promptWatcher struct {
	prompt []byte        // the random text that sudo prints as its prompt
	rest   []byte        // the end of the output so far, which may be the beginning of a prompt
	seen   chan struct{} // gets a value after a prompt
}

// Write never fails.
func (w *promptWatcher) Write(p []byte) (int, error) {
	w.rest = append(w.rest, p...)
	if bytes.Contains(w.rest, w.prompt) {
		w.rest = nil
		select {
		case w.seen <- struct{}{}:
		default: // an earlier prompt is still pending
		}
	}
	w.rest = w.rest[max(0, len(w.rest)-len(w.prompt)):]
	return len(p), nil
}

// answerSudo answers sudo's password prompts until the command begins, and reports whether the command has begun.
// It sends a password only after a prompt, so the command never reads the password.
// The preamble's line shows that sudo has accepted the password, and another prompt shows that sudo has refused it.
func (r *execution) answerSudo(ctx context.Context, stdin io.Writer, ended <-chan struct{}) bool {
	var sent *string // the password that was sent last; nil before the first prompt
	for try := 0; ; try++ {
		select {
		case <-r.out.began:
			if sent != nil {
				r.host.password.Store(sent)
			}
			return true
		case <-ended:
			return false
		case <-r.prompts.seen:
		}
		if try == sudoTries {
			return false
		}
		// First try the password that this host has accepted before. Otherwise ask the Prompter, which has the password that
		// the user typed last for any host, and which prompts again if sent is that password.
		next := r.host.password.Load()
		if next == nil || try > 0 {
			var err error
			next, err = r.host.config.Prompter.sudoPassword(ctx, r.conn.user+"@"+r.host.Name(), sent)
			if err != nil {
				return false
			}
		}
		sent = next
		if _, err := io.WriteString(stdin, *sent+"\n"); err != nil {
			return false
		}
	}
}

// startError explains why a session ended before the preamble ran. output is what the login shell or sudo printed.
func (h *SSH) startError(c *connection, output string) error {
	message := lastLine(output)
	switch {
	case !h.usesSudo(c):
		return h.errorf("the login shell of user %s runs no commands: %s", c.user, message)
	case strings.Contains(message, "must have a tty"):
		return h.errorf("sudo requires a terminal of user %s; allow it without one: Defaults:%[1]s !requiretty in /etc/sudoers.d/kubeinit", c.user)
	case strings.Contains(message, "password") && !h.canPrompt():
		return h.errorf("sudo asks user %s for a password; run kubeinit in a terminal, or allow it without one: %[1]s ALL=(ALL) NOPASSWD: ALL in /etc/sudoers.d/kubeinit", c.user)
	}
	return h.errorf("sudo as user %s: %s", c.user, message)
}
