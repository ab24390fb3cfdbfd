package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// The user's OpenSSH client makes the connection and authenticates, as a control master
// (ssh(1), -M). kubeinit opens its sessions through the control socket in proxy mode
// (PROTOCOL.mux in OpenSSH 7.4 and later), so a command costs no local process.
//
// One login has these steps:
//  1. kubeinit writes an ssh_config file, which includes the user's own, to a private directory.
//  2. "ssh -G" reports the user, the address and the port that result from the configuration.
//  3. ssh starts as a control master, under masterScript.
//  4. kubeinit polls for the control socket, which ssh creates once it has logged in.
//
// If the login fails, loginError finds the reason in ssh's debug log.

// masterScript ties the life of ssh to kubeinit. $1 is the private directory, and the other arguments are the ssh command.
// A background reader waits for the end of the script's standard input, which also comes if kubeinit is killed. The
// reader then kills ssh. Once ssh has ended for any reason, the script removes the directory.
//
// The script ignores Ctrl-C, because kubeinit still needs the connection to stop commands and to release its lock on the
// host. It repeats SIGTERM, because OpenSSH 9.2 misses a signal that arrives just before it polls.
const masterScript = `trap '' INT
trap : HUP
dir=$1
shift
exec 3<&0
"$@" </dev/null 3<&- &
ssh=$!
{
	read -r _ <&3
	trap 'kill $!; wait; exit' TERM
	while kill "$ssh"; do sleep 0.2 & wait; done
} 2>/dev/null &
reader=$!
exec >/dev/null 2>&1
wait "$ssh"
kill "$reader"
wait
rm -rf -- "$dir"`

const (
	// masterExit is how long kubeinit waits for ssh to exit. ssh may block on a stalled connection.
	masterExit = 2 * time.Second
	// socketPoll is how often the control socket is tried while ssh logs in.
	socketPoll = 5 * time.Millisecond
	// keysPerLogin stays below sshd's default MaxAuthTries of 6 (sshd_config(5)).
	keysPerLogin = 5
)

// attempt has the settings for one run of ssh.
type attempt struct {
	program     string          // the path of ssh
	control     string          // control socket of the jump host; empty: none
	interactive bool            // ssh may prompt
	keys        []ssh.PublicKey // if not empty, the only keys of the SSH agent that ssh offers
}

// dialOpenSSH logs in with the user's OpenSSH client, in up to three stages:
//  1. ssh runs without prompts, which works for many hosts in parallel.
//  2. If the server disconnected after too many keys, ssh offers the remaining keys of the SSH agent in small groups.
//  3. If a prompt might help and a user is present, ssh runs again and may prompt, for one host at a time.
func (h *SSH) dialOpenSSH(ctx context.Context, program string, via *connection) (*connection, error) {
	a := attempt{program: program}
	if via != nil {
		a.control = via.control
	}
	c, err := h.login(ctx, a)
	if errors.Is(err, errTooManyKeys) && h.config.Key == "" {
		for keys := range slices.Chunk(h.remainingAgentKeys(ctx), keysPerLogin) {
			a.keys = keys
			c, err = h.login(ctx, a)
			if !errors.Is(err, errLoginRefused) {
				return c, err
			}
		}
		a.keys = nil
	}
	_, promptMayHelp := errors.AsType[promptError](err)
	if !promptMayHelp || h.config.Prompter == nil || ctx.Err() != nil {
		return c, err
	}
	release, waitErr := h.config.Prompter.acquire(ctx)
	if waitErr != nil {
		return nil, err
	}
	defer release()
	fmt.Fprintf(h.config.Prompter.out, "Logging in to %s\n", h.Name())
	a.interactive = true
	if c, interactiveErr := h.login(ctx, a); interactiveErr == nil {
		return c, nil
	}
	return nil, err // the earlier error says more, because only a login without prompts has a log
}

// remainingAgentKeys returns the keys of the SSH agent after the first keysPerLogin. A server may disconnect before
// ssh has offered these keys.
func (h *SSH) remainingAgentKeys(ctx context.Context) []ssh.PublicKey {
	signers, release, _ := h.agentSigners(ctx) // if the agent fails, the caller reports the error of the first login
	defer release()
	var keys []ssh.PublicKey
	for _, s := range signers[min(keysPerLogin, len(signers)):] {
		keys = append(keys, s.PublicKey())
	}
	return keys
}

// login runs loginOnce. It tries again a few times if the server drops the connection before the key exchange.
func (h *SSH) login(ctx context.Context, a attempt) (*connection, error) {
	return h.retryDropped(ctx, func() (*connection, error) { return h.loginOnce(ctx, a) })
}

// loginOnce starts ssh as a control master, and connects to its control socket. If the user already runs a control
// master for the host, loginOnce uses that master instead.
func (h *SSH) loginOnce(ctx context.Context, a attempt) (c *connection, err error) {
	dir, err := socketDir()
	if err != nil {
		return nil, h.errorf("%w", err)
	}
	defer func() {
		if c == nil || c.stop == nil { // if kubeinit's master is running, masterScript removes the directory later
			_ = os.RemoveAll(dir)
		}
	}()
	args, err := h.sshArgs(dir, a)
	if err != nil {
		return nil, h.errorf("%w", err)
	}
	to, err := h.resolve(ctx, a.program, args)
	if err != nil {
		return nil, err
	}
	timeout := h.loginTimeout(to.connectTimeout)
	// Prefer a master that the user runs, because it has logged in already, perhaps with a second factor. The exception is a
	// host with a jump host or a known_hosts file in the inventory, because the user's master has not applied these settings.
	mayUseUsersMaster := to.control != "" && h.config.Via == nil && h.config.KnownHosts == ""
	if mayUseUsersMaster {
		if client, err := dialControl(ctx, to.control); err == nil {
			return &connection{client: client, user: to.user, control: to.control, timeout: timeout}, nil
		}
	}
	control := filepath.Join(dir, "s")
	args = append(args, "-l", to.user, "-N", "-S", control, "-oControlMaster=yes", "-oControlPersist=no", "-oClearAllForwardings=yes", "-oPermitLocalCommand=no")
	m, err := h.startMaster(a, dir, args)
	if err != nil {
		return nil, h.errorf("run %s: %w", a.program, err)
	}
	client, err := m.await(ctx, control, a.interactive, timeout)
	if err != nil {
		m.stop()
		if ctx.Err() != nil {
			err = fmt.Errorf("connect to %s: %w", to.address(), context.Cause(ctx))
		} else {
			err = h.loginError(to, m.log.String(), err)
		}
		return nil, h.errorf("%w", err)
	}
	return &connection{client: client, user: to.user, control: control, stop: m.stop, timeout: timeout}, nil
}

// socketDir makes a private directory for a control socket. It falls back to /tmp if the usual temporary directory has
// an unsuitable path. The path of a socket has at most 104 bytes on macOS, of which ssh needs 17 for a temporary suffix.
// The path also appears in a ProxyCommand, where the shell and ssh interpret special characters.
func socketDir() (string, error) {
	parent := os.TempDir()
	hasSpecialCharacters := Quote(parent) != parent || strings.Contains(parent, "%")
	if len(parent) > 60 || hasSpecialCharacters {
		parent = "/tmp"
	}
	return os.MkdirTemp(parent, "kubeinit-")
}

// sshConfig returns the ssh_config file of an attempt. The first value of an option counts (ssh_config(5)), so the
// file includes the user's and the system's files before it sets kubeinit's defaults.
func (h *SSH) sshConfig(a attempt) string {
	c := h.config
	var b strings.Builder
	if !a.interactive {
		b.WriteString("BatchMode yes\n") // in the file, so that it reaches a ProxyJump too
	}
	if c.Home != "" {
		fmt.Fprintf(&b, "Include %s\n", configWord(h.expandHome("~/.ssh/config")))
	}
	fmt.Fprintf(&b, "Include /etc/ssh/ssh_config\nHost %s\nUser %s\nHost *\n", c.Address, inventory.DefaultUser)
	fmt.Fprintf(&b, "StrictHostKeyChecking yes\nUpdateHostKeys no\nServerAliveInterval %d\nServerAliveCountMax %d\n",
		max(1, int(c.KeepAlive.Seconds())), maxMissedKeepAlives)
	// ssh takes the home directory from the user database, but kubeinit uses $HOME. If they differ, name the files.
	u, err := user.Current()
	homeDiffers := err != nil || u.HomeDir != c.Home
	if c.Home != "" && homeDiffers {
		fmt.Fprintf(&b, "UserKnownHostsFile %s\n", configPath(h.expandHome("~/.ssh/known_hosts")))
		for _, name := range defaultKeyFiles {
			name = h.expandHome("~/.ssh/" + name)
			if _, err := os.Stat(name); err == nil && c.Key == "" {
				fmt.Fprintf(&b, "IdentityFile %s\n", configPath(name))
			}
		}
	}
	// The ssh of a ProxyJump outlives a failed login, so that ssh needs its own timeout. The timeout is a second
	// shorter than the login's, so that the error names the jump host.
	if !a.interactive {
		fmt.Fprintf(&b, "Host * !%s\nConnectTimeout %d\n", c.Address, max(1, int(c.ConnectTimeout.Seconds())-1))
	}
	return b.String()
}

// sshArgs writes the files of an attempt to dir, and returns the options of ssh. The inventory's settings go on the
// command line, where they take precedence over all configuration files.
func (h *SSH) sshArgs(dir string, a attempt) ([]string, error) {
	c := h.config
	config := h.sshConfig(a)
	file := filepath.Join(dir, "config")
	args := []string{"-F", file}
	if c.Port != 0 {
		args = append(args, "-p", strconv.Itoa(int(c.Port)))
	}
	if c.User != "" {
		args = append(args, "-l", c.User)
	}
	if c.Key != "" {
		args = append(args, "-oIdentitiesOnly=yes", "-oIdentityFile="+configPath(h.expandHome(c.Key)))
	}
	// Given a file with only a public key, ssh offers the agent's matching key. IdentitiesOnly hides the agent's other keys.
	for i, key := range a.keys {
		name := filepath.Join(dir, strconv.Itoa(i)+".pub")
		if err := os.WriteFile(name, ssh.MarshalAuthorizedKey(key), 0o600); err != nil {
			return nil, err
		}
		args = append(args, "-oIdentitiesOnly=yes", "-i", name)
	}
	if c.KnownHosts != "" {
		args = append(args, "-oUserKnownHostsFile="+configPath(h.expandHome(c.KnownHosts)),
			"-oGlobalKnownHostsFile=/dev/null", "-oStrictHostKeyChecking=yes")
	}
	if a.control != "" {
		// Reach the host through the control socket of the jump host. The inner ProxyCommand keeps ssh from opening a new
		// connection if that socket is gone. ssh requires a destination, for which "jump" is a placeholder.
		via := Quote(a.program, "-F", "/dev/null", "-oProxyCommand=false", "-S", a.control)
		args = append(args, "-oProxyCommand="+strings.ReplaceAll(via, "%", "%%")+" -W '[%h]:%p' jump")
	}
	return args, os.WriteFile(file, []byte(config), 0o600)
}

// configWord quotes an argument for ssh_config.
func configWord(s string) string { return `"` + s + `"` }

// configPath is configWord for options in which ssh expands tokens.
func configPath(s string) string { return configWord(strings.ReplaceAll(s, "%", "%%")) }

// target is where ssh would connect, after reading its configuration.
type target struct {
	user, hostname, port string
	knownHosts           string // the file to which new keys are added
	control              string // the user's ControlPath; empty: none
	indirect             bool   // there is a proxy or a HostKeyAlias, so ssh-keyscan cannot get the host's key

	connectTimeout time.Duration // 0: ssh_config has none
}

func (t target) address() string { return net.JoinHostPort(t.hostname, t.port) }

// resolve asks "ssh -G" where and as which user ssh would log in with args.
func (h *SSH) resolve(ctx context.Context, program string, args []string) (target, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, program, append(slices.Clone(args), "-G", "--", h.config.Address)...)
	cmd.Stderr = &stderr
	cmd.Env = h.sshEnv()
	out, err := cmd.Output()
	if err != nil {
		return target{}, h.errorf("ssh -G %s: %w: %s", h.config.Address, causeOr(ctx, err), strings.Join(lastMessages(stderr.String()), "; "))
	}
	o := map[string]string{}
	for line := range strings.Lines(string(out)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		o[key] = value
	}
	t := target{
		user: o["user"], hostname: o["hostname"], port: o["port"], control: o["controlpath"],
		knownHosts: h.expandHome(h.config.KnownHosts),
	}
	t.indirect = o["proxyjump"] != "" || o["proxycommand"] != "" || o["hostkeyalias"] != ""
	if seconds, err := strconv.Atoi(o["connecttimeout"]); err == nil { // the default is "none"
		t.connectTimeout = time.Duration(seconds) * time.Second
	}
	if t.knownHosts == "" {
		// Take the first path of the list. A path may contain spaces, so only " /" or " ~/" begins the next path.
		first, _, _ := strings.Cut(strings.ReplaceAll(o["userknownhostsfile"], " ~/", " /"), " /")
		t.knownHosts = h.expandHome(first)
	}
	// If the inventory has no ssh.user, kubeinit logs in as root, even if ssh_config has a User under "Host *".
	// ssh_config chooses the user in only two cases: the address is an alias, or ssh.sudo expects a user other than root.
	isAlias := !strings.EqualFold(t.hostname, h.config.Address)
	mustBeRoot := h.config.User == "" && !h.config.Sudo && !isAlias
	if mustBeRoot && t.user != inventory.DefaultUser {
		t.user = inventory.DefaultUser
		t.control = "" // the user's master would be logged in as the other user
	}
	return t, nil
}

func (h *SSH) sshEnv() []string {
	return append(os.Environ(), "SSH_AUTH_SOCK="+h.config.AgentSocket)
}

// master is an ssh process that kubeinit runs as a control master.
type master struct {
	log   *sshLog       // stays empty in an interactive login
	ended chan struct{} // closed when the process has ended
	stop  func()        // ends the process, and waits for at most masterExit
}

// startMaster starts ssh with args under masterScript. It does not wait for the login.
func (h *SSH) startMaster(a attempt, dir string, args []string) (*master, error) {
	m := &master{log: &sshLog{}, ended: make(chan struct{})}
	// The command has no context, because it outlives the login.
	cmd := exec.Command("/bin/sh", append([]string{"-c", masterScript, "kubeinit-ssh", dir, a.program}, args...)...)
	cmd.Env = h.sshEnv()
	cmd.WaitDelay = masterExit
	if a.interactive {
		cmd.Stderr = h.config.Prompter.out
	} else {
		cmd.Args = append(cmd.Args, "-oLogLevel=DEBUG1")
		cmd.Stderr = m.log
		// A new session has no terminal, so a ProxyCommand cannot prompt either.
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	}
	cmd.Args = append(cmd.Args, "--", h.config.Address)
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() { // ends with ssh
		_ = cmd.Wait() // the log has the reason
		close(m.ended)
	}()
	m.stop = func() {
		_ = in.Close() // it may be closed already
		select {
		case <-m.ended:
		case <-time.After(masterExit):
		}
	}
	return m, nil
}

// errSSHExited means that ssh ended before it had logged in.
var errSSHExited = errors.New("ssh exited")

// await waits until ssh has logged in, which is when it creates the control socket. The timeout does not apply to
// an interactive login.
func (m *master) await(ctx context.Context, control string, interactive bool, timeout time.Duration) (*ssh.Client, error) {
	tick := time.NewTicker(socketPoll)
	defer tick.Stop()
	for began := time.Now(); ; {
		if client, err := dialControl(ctx, control); err == nil {
			return client, nil
		}
		if !interactive && time.Since(began) > timeout {
			return nil, fmt.Errorf("no answer in %s", timeout)
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-m.ended:
			return nil, errSSHExited
		case <-tick.C:
		}
	}
}

// dialControl connects to a control master.
func dialControl(ctx context.Context, socket string) (*ssh.Client, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // NewControlClientConn takes no context
	defer stop()
	c, channels, requests, err := ssh.NewControlClientConn(conn)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return ssh.NewClient(c, channels, requests), nil
}
