package host

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// ssh exits with the same status after every failed login, so the reason must come from its debug log. The log shows how
// far the login came: first the server sends its version, then its host key, and then the user authenticates.

// These errors mean that the server has refused the offered keys. With errTooManyKeys, the server has disconnected at its
// limit of attempts, so a key that ssh has not offered yet may work.
var (
	errLoginRefused = errors.New("accepts none of the SSH keys")
	errTooManyKeys  = fmt.Errorf("%w that it lets a client try", errLoginRefused)
)

// promptError is a failed login that may succeed if ssh can prompt.
type promptError struct{ error }

func (e promptError) Unwrap() error { return e.error }

// Messages of OpenSSH (sshconnect.c, sshconnect2.c, kex.c), which are not translated.
var (
	logVersion   = regexp.MustCompile(`(?m)^debug1: Remote protocol version`)
	logHostKey   = regexp.MustCompile(`(?m)^debug1: Server host (?:key|certificate): (\S+ [^\s,]+)`)
	logUnknown   = regexp.MustCompile(`No \S+ host key is known for (\S+) and`)
	logChanged   = regexp.MustCompile(`ost key for (\S+) has changed`)
	logOffending = regexp.MustCompile(`Offending \S+ key in (.+):([0-9]+)`)
	logRevoked   = regexp.MustCompile(`host key for (\S+) is marked as revoked`)
	logBadKey    = regexp.MustCompile(`(?m)^(?:Load key|no such identity:|Warning: Identity file) [^\r\n]*`)
	logDropped   = regexp.MustCompile(`^(?:(?:kex|ssh)_exchange_identification: |banner exchange: .*Broken pipe|Connection (?:closed|reset) by )`)
	logNetwork   = regexp.MustCompile(`connect to host|Could not resolve|open failed|forwarding request failed|Host key verification failed`)
)

// maxLog is how much of ssh's log is kept, in bytes. Only the login is of interest.
const maxLog = 256 << 10

// sshLog is the standard error of ssh at LogLevel DEBUG1.
type sshLog struct {
	mu   sync.Mutex // guards text
	text []byte
}

// Write never fails.
func (l *sshLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.text) < maxLog {
		l.text = append(l.text, p...)
	}
	return len(p), nil
}

func (l *sshLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.text)
}

// lastMessages returns the last three lines of a log that are not debug output.
func lastMessages(log string) []string {
	lines := strings.FieldsFunc(log, func(r rune) bool { return r == '\r' || r == '\n' })
	lines = slices.DeleteFunc(lines, func(l string) bool { return strings.HasPrefix(l, "debug") || strings.HasPrefix(l, "OpenSSH_") })
	return lines[max(0, len(lines)-3):]
}

// wasDropped reports whether a log says only that the connection closed before the server sent its version.
func wasDropped(log string) bool {
	lines := lastMessages(log)
	for _, line := range lines {
		if !logDropped.MatchString(line) {
			return false
		}
	}
	return len(lines) > 0 && !logVersion.MatchString(log)
}

// loginError derives from the log of ssh why the login failed. cause is errSSHExited if ssh has ended by itself, and
// otherwise says that kubeinit's timeout has passed. The result is a promptError if another attempt with prompts may succeed.
func (h *SSH) loginError(to target, log string, cause error) error {
	hostKey := logHostKey.FindStringSubmatch(log)
	gotHostKey := hostKey != nil
	keyRejected := strings.Contains(log, "Host key verification failed")
	if gotHostKey && keyRejected {
		if e := h.keyError(to, log, hostKey[1]); e != nil {
			return e
		}
	}
	message := strings.Join(lastMessages(log), "; ")
	where := to.address()
	if h.config.Via != nil {
		where += " through " + h.config.Via.Name()
	}
	refused := func(err error) error {
		if unusable := logBadKey.FindString(log); unusable != "" {
			err = fmt.Errorf("%w (%s)", err, unusable)
		}
		return promptError{fmt.Errorf(
			"user %s at %s %w; add one to its authorized_keys, name another as ssh.key, or unlock one with ssh-add: %s",
			to.user, where, err, message)}
	}
	// Either kubeinit stopped waiting, or ssh ended a silent connection after ServerAliveCountMax times ServerAliveInterval.
	stoppedWaiting := !errors.Is(cause, errSSHExited)
	timedOut := stoppedWaiting || strings.Contains(message, "timed out")
	switch {
	case timedOut && !gotHostKey && logVersion.MatchString(log): // the key exchange began and did not finish
		return ErrStalled
	case !gotHostKey && keyRejected: // the message comes from the ssh that acts as the proxy
		return fmt.Errorf("the host key of a jump host in ssh_config is unknown or has changed; ssh names the host and shows the key: %s", Quote("ssh", h.config.Address, "true"))
	case gotHostKey && strings.Contains(log, "Too many authentication failures"):
		return refused(errTooManyKeys)
	case gotHostKey && strings.Contains(log, "Permission denied ("):
		return refused(errLoginRefused)
	case stoppedWaiting:
		message = strings.TrimSuffix(cause.Error()+"; "+message, "; ")
	}
	err := fmt.Errorf("connect to %s: %s", where, cmp.Or(message, cause.Error()))
	if wasDropped(log) {
		err = fmt.Errorf("connect to %s: %w: %s", where, errDropped, message)
	}
	// A prompt may help if ssh was waiting for the user, and the log shows no network error. ssh may wait after the key
	// exchange, for a touch of a security key. A proxy from ssh_config may wait for its own login.
	hasConfiguredProxy := to.indirect && h.config.Via == nil
	mayWaitForUser := gotHostKey || hasConfiguredProxy
	if mayWaitForUser && !logNetwork.MatchString(log) {
		return promptError{err}
	}
	return err
}

// keyError returns the error for a host key that the log reports as revoked, unknown or changed. Otherwise it returns nil.
func (h *SSH) keyError(to target, log, fingerprint string) *KeyError {
	e := &KeyError{Fingerprint: fingerprint, Fix: h.addKeyCommand(to)}
	if m := logRevoked.FindStringSubmatch(log); m != nil {
		return &KeyError{Address: m[1], Fingerprint: fingerprint, Revoked: true}
	}
	if m := logUnknown.FindStringSubmatch(log); m != nil {
		e.Address = m[1]
		return e
	}
	changed := logChanged.FindStringSubmatch(log)
	offending := logOffending.FindStringSubmatch(log)
	if changed == nil || offending == nil {
		return nil
	}
	file, line := offending[1], offending[2]
	e.Address = changed[1]
	e.Known = file + ":" + line
	e.Fix = Quote("ssh-keygen", "-f", file, "-R", e.Address) + " && " + e.Fix
	return e
}

// addKeyCommand is the command that adds the host's key to the known hosts. ssh-keyscan cannot
// go through another machine, but ssh can.
func (h *SSH) addKeyCommand(to target) string {
	if !to.indirect {
		return Quote("ssh-keyscan", "-p", to.port, to.hostname) + " >> " + Quote(to.knownHosts)
	}
	// ssh -J takes the jump hosts from the workstation outwards, which is the reverse of the chain of Via.
	var jumps []string
	for via := h.config.Via; via != nil; via = via.config.Via {
		jump := via.config.Address
		if via.config.Port != 0 {
			jump = via.address()
		}
		jumps = slices.Insert(jumps, 0, via.user()+"@"+jump)
	}
	args := []string{"ssh", "-o", "UserKnownHostsFile=" + to.knownHosts}
	if len(jumps) > 0 {
		args = append(args, "-J", strings.Join(jumps, ","))
	}
	return Quote(append(args, "-p", to.port, to.user+"@"+h.config.Address, "true")...)
}
