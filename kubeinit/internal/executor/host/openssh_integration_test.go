//go:build integration

package host

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func sh(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// likeSSH wants to get in where OpenSSH's client does.
func likeSSH(t *testing.T, c Config, args ...string) {
	t.Helper()
	cmd := exec.Command("ssh", append(append([]string{"-F", "/dev/null", "-oBatchMode=yes", "-oStrictHostKeyChecking=yes", "-oUserKnownHostsFile=" + c.KnownHosts,
		"-p", fmt.Sprint(c.Port)}, args...), c.User+"@"+c.Address, "true")...)
	cmd.Env = []string{"SSH_AUTH_SOCK=" + c.AgentSocket}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("ssh does not get in either: %v: %s", err, out)
	}
	if _, err := open(t, c).Run(t.Context(), Command{Args: []string{"true"}}); err != nil {
		t.Errorf("ssh gets in, and: %v", err)
	}
}

func TestCertificateBesideTheKeyIsOffered(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	sh(t, dir, "ssh-keygen -q -N '' -t ed25519 -f ca; ssh-keygen -q -N '' -t ed25519 -f id; ssh-keygen -q -s ca -I me -n root id.pub")
	c := newSSHD(t, "TrustedUserCAKeys "+dir+"/ca.pub\n")
	c.Key = dir + "/id"
	likeSSH(t, c, "-i", c.Key)
}

func TestHostCertificateAuthorities(t *testing.T) {
	t.Parallel()
	for name, known := range map[string]string{
		"of this host": `echo "@cert-authority [127.0.0.1]:PORT $(cat ca.pub)"`,
		// Another university's, while this host is known by its key.
		"of other hosts": `echo "@cert-authority *.example.org $(cat other.pub)"; echo "[127.0.0.1]:PORT $(cat host.pub)"`,
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			sh(t, dir, "for k in ca other; do ssh-keygen -q -N '' -t ed25519 -f $k; done; ssh-keygen -q -N '' -t ecdsa -f host; ssh-keygen -q -s ca -h -I h -n 127.0.0.1 host.pub")
			c := newSSHD(t, "HostKey "+dir+"/host\nHostCertificate "+dir+"/host-cert.pub\n")
			sh(t, dir, "{ "+strings.ReplaceAll(known, "PORT", fmt.Sprint(c.Port))+"; } > "+c.KnownHosts)
			likeSSH(t, c, "-i", c.Key)
		})
	}
}

// Keys of 1Password, gpg-agent, a smart card or a forwarded agent have no private file.
func TestOneOfManyKeysOfTheAgentCanBeNamed(t *testing.T) {
	t.Parallel()
	c := newSSHD(t, "")
	text, _ := os.ReadFile(c.Key)
	right, _ := ssh.ParseRawPrivateKey(text)
	var keys []ed25519.PrivateKey
	for range 7 {
		_, k := newKey(t)
		keys = append(keys, k)
	}
	c.AgentSocket = withAgent(t, append(keys, *right.(*ed25519.PrivateKey))...)
	public := filepath.Dir(c.Key) + "/authorized_keys"
	for name, key := range map[string]string{"not named": "", "named by its public half": public} {
		t.Run(name, func(t *testing.T) {
			c.Key = key
			likeSSH(t, c, "-oIdentitiesOnly=yes", "-i", public)
		})
	}
}

// securityKey is a file as ssh-keygen -t ed25519-sk writes it (PROTOCOL.u2f).
func securityKey() string {
	public, _, _ := ed25519.GenerateKey(rand.Reader)
	const kind = "sk-ssh-ed25519@openssh.com"
	private := ssh.Marshal(struct {
		A, B                      uint32
		Kind, Public, App         string
		Flags                     uint8
		Handle, Reserved, Comment string
	}{1, 1, kind, string(public), "ssh:", 1, "handle", "", ""})
	for i := byte(1); len(private)%8 != 0; i++ {
		private = append(private, i)
	}
	body := ssh.Marshal(struct {
		Cipher, KDF, Options string
		N                    uint32
		Public, Private      []byte
	}{"none", "none", "", 1, ssh.Marshal(struct{ Kind, Public, App string }{kind, string(public), "ssh:"}), private})
	return string(pem.EncodeToMemory(&pem.Block{Type: "OPENSSH PRIVATE KEY", Bytes: append([]byte("openssh-key-v1\x00"), body...)}))
}

func TestSecurityKeyFileBlocksNoOtherKey(t *testing.T) {
	t.Parallel()
	c := newSSHD(t, "")
	sh(t, c.Home, "mkdir .ssh; cp key .ssh/id_rsa")
	mustWrite(t, c.Home+"/.ssh/id_ed25519", securityKey(), 0o600)
	sh(t, c.Home, "ssh-keygen -y -f .ssh/id_ed25519") // OpenSSH reads it
	c.Key = ""
	likeSSH(t, c, "-i", c.Home+"/.ssh/id_ed25519", "-i", c.Home+"/.ssh/id_rsa")
}

func TestOtherShellsReadQuotedWordsAsTheyAre(t *testing.T) {
	t.Parallel()
	testQuotedWords(t, [][]string{{"bash"}, {"dash"}, {"busybox", "sh"}, {"bash", "--posix"}})
}

func TestAnyLoginShell(t *testing.T) {
	t.Parallel()
	for _, shell := range []string{"tcsh", "fish", "zsh"} {
		t.Run(shell, func(t *testing.T) {
			if _, err := exec.LookPath(shell); err != nil {
				t.Fatal(err)
			}
			c := newSSHD(t, "ForceCommand exec "+shell+` -c "$SSH_ORIGINAL_COMMAND"`+"\n")
			words := []string{"", "a b", "'", `\'\\`, `"`, "!x", "!!", "$HOME", "`id`", "a\nb\n", "%s", `\c\0101`, "\x01\xffü", "{a,b}", "~", strings.Repeat("x", 50_000)}
			out, err := open(t, c).Run(t.Context(), Command{Args: append([]string{"printf", `%s\0`}, words...)})
			if want := strings.Join(words, "\x00") + "\x00"; err != nil || out.Stdout != want {
				t.Errorf("%.200q, %v", out.Stdout, err)
			}
		})
	}
}

// pam_env gives every login what /etc/environment has.
func TestHTTPProxyIsNotUsedForTheAPI(t *testing.T) {
	t.Parallel()
	c := newSSHD(t, "ForceCommand export https_proxy=http://127.0.0.1:3128 no_proxy=.example.org; eval \"$SSH_ORIGINAL_COMMAND\"\n")
	inv, err := inventory.Parse("f", []byte(`cluster: {name: lab}
sites: [{name: a, prefixes: [192.168.10.0/24]}]
hosts: [{name: m1, site: a, nodeIP: 192.168.10.1, roles: [control-plane]}]`))
	if err != nil {
		t.Fatal(err)
	}
	c.NoProxy = func() []string { return ClusterAddresses(inv) }
	for _, h := range []Host{open(t, c), mustStartAgent(t, open(t, c))} {
		out, err := h.Run(t.Context(), Command{Args: []string{"printenv", "https_proxy", "NO_PROXY", "no_proxy"}})
		env := strings.Fields(out.Stdout)
		if err != nil || len(env) != 3 {
			t.Fatalf("%q, %v", env, err)
		}
		for _, direct := range []string{"api.lab", "192.168.10.1", ".example.org"} {
			if !slices.Contains(strings.Split(env[1], ","), direct) || env[1] != env[2] {
				t.Errorf("%s is not excepted: %q", direct, env)
			}
		}
	}
}

// alias describes c in the user's ssh_config, and returns a Config with nothing but the alias.
func alias(t *testing.T, c Config, home, name, more string) Config {
	t.Helper()
	before, _ := os.ReadFile(home + "/.ssh/config")
	mustWrite(t, home+"/.ssh/config", fmt.Sprintf("%sHost %s\nHostName %s\nPort %d\nIdentityFile %s\nUserKnownHostsFile %s\n%s\n",
		before, name, c.Address, c.Port, c.Key, c.KnownHosts, more), 0o600)
	return Config{Name: name, Address: name, Home: home}
}

func mustSay(t *testing.T, h Host, want, text string) {
	t.Helper()
	if out, err := h.Run(t.Context(), Command{Args: []string{"sh", "-c", text}, Stdin: strings.NewReader("input")}); err != nil || out.Stdout != want {
		t.Errorf("%s: %q, %v; want %q", text, out.Stdout, err, want)
	}
}

func TestSSHConfigIsRead(t *testing.T) {
	t.Parallel()
	home, gw, c := t.TempDir()+"/my home", newSSHD(t, ""), newSSHD(t, "")
	alias(t, gw, home, "bastion", "User root")
	for name, more := range map[string]string{
		"Plain_1": "RequestTTY force\nRemoteCommand false\nLogLevel QUIET\nControlMaster auto\nControlPersist 1h",
		"jump":    "ProxyJump bastion",
		"command": "ProxyCommand ssh -F '" + home + "/.ssh/config' -W %h:%p bastion",
	} {
		mustSay(t, open(t, alias(t, c, home, name, more)), "input", "cat")
	}
	mustWrite(t, home+"/.ssh/config", "Nonsense yes\n", 0o600)
	if err := open(t, Config{Name: "h", Address: c.Address, Port: c.Port, Home: home}).Connect(t.Context()); err == nil || !strings.Contains(err.Error(), "line 1") {
		t.Errorf("error %v, want the line of ssh_config", err)
	}
}

func TestUnknownKeyOfAJumpHostIsNotBlamedOnTheTarget(t *testing.T) {
	t.Parallel()
	home, gw, c := t.TempDir(), newSSHD(t, ""), newSSHD(t, "")
	mustWrite(t, gw.KnownHosts, "", 0o600)
	alias(t, gw, home, "bastion", "User root")
	err := open(t, alias(t, c, home, "target", "ProxyJump bastion")).Connect(t.Context())
	if err == nil || !strings.Contains(err.Error(), "host key of a jump host") || !strings.HasSuffix(err.Error(), "ssh target true") {
		t.Errorf("error %v", err)
	}
}

func TestInventoryWinsOverSSHConfig(t *testing.T) {
	t.Parallel()
	c := newSSHD(t, "")
	mustWrite(t, c.Home+"/.ssh/config", "Host *\nUser alice\nPort 1\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n", 0o600)
	c.User = "" // which means root
	mustSay(t, open(t, c), "0\n", "id -u")
	c.KnownHosts = c.Home + "/none"
	err := open(t, c).Connect(t.Context())
	if _, ok := errors.AsType[*KeyError](err); !ok {
		t.Errorf("error %v, want the refusal of a host that is not in ssh.knownHosts", err)
	}
}

func TestUsualFilesAreThoseOfHOME(t *testing.T) {
	t.Parallel()
	c := newSSHD(t, "")
	sh(t, c.Home, "mkdir .ssh; mv key .ssh/id_ed25519; mv known_hosts .ssh")
	c.Key, c.KnownHosts = "", ""
	mustSay(t, open(t, c), "input", "cat")
	sh(t, c.Home, ": >.ssh/known_hosts")
	key, ok := errors.AsType[*KeyError](open(t, c).Connect(t.Context()))
	if !ok || !strings.HasSuffix(key.Fix, ">> "+c.Home+"/.ssh/known_hosts") || !strings.HasPrefix(key.Fingerprint, "ssh-ed25519 SHA256:") {
		t.Errorf("%+v, want an unknown key and the file in HOME", key)
	}
}

func TestOpenSSHErrorsNameTheCause(t *testing.T) {
	t.Parallel()
	c := newSSHD(t, "")
	sh(t, c.Home, `ssh-keygen -q -N '' -t ed25519 -f other; cp key open; chmod 644 open; { cat known_hosts; echo "@revoked $(cat known_hosts)"; } >revoked`)
	for want, change := range map[string]func(*Config){
		"accepts none of the SSH keys": func(c *Config) { c.Key = "~/other" },
		"bad permissions);":            func(c *Config) { c.Key = "~/open" },
		"No such file or directory);":  func(c *Config) { c.Key = "~/none" },
		"is revoked":                   func(c *Config) { c.KnownHosts = "~/revoked" },
		"h1: connect to 127.0.0.1:":    func(c *Config) { c.Port = freePort(t) },
	} {
		changed := c
		change(&changed)
		if err := open(t, changed).Connect(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want %q", err, want)
		}
	}
}

func TestStalledKeyExchangeIsNamed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]Config{
		"kubeinit times out":            {ConnectTimeout: connectTimeout},
		"the built-in client times out": {ConnectTimeout: connectTimeout, Builtin: true, Key: newSite(t).config().Key, KnownHosts: os.DevNull},
		"ssh times out":                 {KeepAlive: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.Address = "127.0.0.1"
			c.Home = t.TempDir()
			c.Port = serveTCP(t, func(conn net.Conn) {
				fmt.Fprint(conn, "SSH-2.0-Test\r\n")
				_, _ = io.Copy(io.Discard, conn)
			})
			if err := open(t, c).Connect(t.Context()); !errors.Is(err, ErrStalled) {
				t.Errorf("error %v, want ErrStalled", err)
			}
		})
	}
}

func TestOpenSSHSharesOneConnectionAndReconnects(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	first, second := a.config(), b.config()
	first.Builtin, second.Builtin = false, false
	second.Via = open(t, first)
	h := open(t, second)
	for _, broken := range []*site{a, b} {
		_, err := h.Run(t.Context(), Command{Args: []string{"sh", "-c", "echo begun; exec sleep 300"}, Output: func(string) { broken.server.drop() }})
		if !errors.Is(err, ErrLost) {
			t.Errorf("error %v, want ErrLost", err)
		}
		mustSay(t, h, "input", "cat")
		mustSay(t, h, "input", "cat")
	}
	for _, s := range []*site{a, b} {
		s.server.locked(func() {
			if len(s.server.conns) != 1 {
				t.Errorf("%d connections, want one", len(s.server.conns))
			}
		})
	}
	dir := filepath.Dir(h.conn.control)
	if err := h.Close(); err != nil {
		t.Error(err)
	}
	testwait.True(t, "ssh exits and its control directory is removed", func() bool {
		_, err := os.Stat(dir)
		return err != nil
	})
}

func TestOpenSSHReconnectsToAJumpHost(t *testing.T) {
	t.Parallel()
	testJumpHostIsReconnected(t, false)
}

func TestUsersOwnMasterIsUsed(t *testing.T) {
	t.Parallel()
	c, home := newSSHD(t, ""), t.TempDir()
	first := open(t, c)
	mustSay(t, first, "input", "cat")
	c.Key = "/nowhere" // so that a new login would fail
	h := open(t, alias(t, c, home, "shared", "ControlPath "+first.conn.control))
	mustSay(t, h, "input", "cat")
	if err := h.Close(); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(first.conn.control); err != nil {
		t.Errorf("the user's master was ended: %v", err)
	}
}

// opsPassword is the password of the user ops, and opsHash its hash.
const (
	opsPassword = "se cret"
	opsHash     = "$6$test$BCmosDlh.y3crJnk4vI7ndhfMb/F7nTpRW4e/PRG9nyt2Ij9a2CgXllMghHXHNk1AnBCVxAM/F3PPscXlNPe5/"
)

// newSSHDWithOps is newSSHD in a mount namespace with its own users and sudoers. The login
// shell of ops is tcsh.
func newSSHDWithOps(t *testing.T, sudoers, more string) Config {
	t.Helper()
	dir := t.TempDir()
	mustWrite(t, dir+"/passwd", "root:x:0:0::/:/bin/sh\nsshd:x:990:990::/run/sshd:/bin/false\nops:x:4711:4711::/:/bin/tcsh\n", 0o644)
	mustWrite(t, dir+"/shadow", "root:*:20000::::::\nops:"+opsHash+":20000::::::\n", 0o600)
	mustWrite(t, dir+"/sudoers", "Defaults !fqdn, !syslog, !lecture, timestamp_timeout=0\n"+sudoers+"\n", 0o440)
	c := newSSHD(t, more, "unshare", "-m", "sh", "-ec", `for f in passwd shadow sudoers; do mount --bind "$0/$f" /etc/$f; done
mount -t tmpfs none /run; mkdir /run/sshd; exec "$@"`, dir)
	sh(t, c.Home, "chmod 755 . ..; chmod 644 authorized_keys")
	c.User, c.Sudo = "ops", true
	return c
}

// typing is a user who types these passwords, one after the other.
func typing(t *testing.T, passwords ...string) *Prompter {
	t.Helper()
	t.Cleanup(func() {
		if len(passwords) > 0 {
			t.Errorf("%d prompts too few", len(passwords))
		}
	})
	return NewPrompter(io.Discard, func(context.Context) (string, error) {
		if len(passwords) == 0 {
			t.Error("a prompt too many")
			return "", io.EOF
		}
		next := passwords[0]
		passwords = passwords[1:]
		return next, nil
	})
}

func TestSudoPasswordIsAskedOnce(t *testing.T) {
	t.Parallel()
	for _, typed := range [][]string{{opsPassword}, {"typo", opsPassword}} {
		asks, asksNot := newSSHDWithOps(t, "ops ALL=(ALL) ALL", ""), newSSHDWithOps(t, "ops ALL=(ALL) NOPASSWD: ALL", "")
		asks.Prompter = typing(t, typed...)
		asksNot.Prompter = asks.Prompter
		builtin := asks
		builtin.Builtin = true
		hosts := []Host{open(t, asks), open(t, asks), open(t, builtin), open(t, asksNot)}
		Login(t.Context(), slices.Values(hosts))
		for _, h := range hosts {
			mustSay(t, h, "0\ninput", "id -u; cat") // and not the password
		}
		ctx, cancel := context.WithCancel(t.Context())
		out, _ := hosts[0].Run(ctx, Command{Args: []string{"sh", "-c", "echo $$; exec sleep 300"}, Output: func(string) { cancel() }})
		awaitEnd(t, strings.TrimSpace(out.Stdout))
	}
}

func TestSudoErrorsNameTheFix(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		sudoers, want string
		typed         []string
	}{
		{"ops ALL=(ALL) ALL", "ops ALL=(ALL) NOPASSWD: ALL", nil},
		{"ops ALL=(ALL) ALL", "3 incorrect password attempts", []string{"a", "b", "c"}},
		{"Defaults requiretty\nops ALL=(ALL) NOPASSWD: ALL", "Defaults:ops !requiretty", nil},
		{"Defaults requiretty\nops ALL=(ALL) NOPASSWD: ALL\nDefaults:ops !requiretty", "", nil},
	} {
		c := newSSHDWithOps(t, tt.sudoers, "")
		if tt.typed != nil {
			c.Prompter = typing(t, tt.typed...)
		}
		_, err := open(t, c).Run(t.Context(), Command{Args: []string{"true"}})
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%q: error %v, want %q", tt.sudoers, err, tt.want)
		}
	}
}

func TestUserOfAnAliasGetsSudo(t *testing.T) {
	t.Parallel()
	c := newSSHDWithOps(t, "ops ALL=(ALL) NOPASSWD: ALL", "")
	mustSay(t, open(t, alias(t, c, t.TempDir(), "node", "User ops")), "0 ops\n", `echo "$(id -u) $SUDO_USER"`)
}

func TestSecondFactorIsAskedOnce(t *testing.T) {
	c := newSSHDWithOps(t, "ops ALL=(ALL) NOPASSWD: ALL", "Match User ops\nPasswordAuthentication yes\nAuthenticationMethods publickey,password\n")
	asked := t.TempDir() + "/asked"
	t.Setenv("SSH_ASKPASS", fakeProgram(t, "askpass", "echo >>"+asked+"; echo '"+opsPassword+"'")+"/askpass")
	t.Setenv("SSH_ASKPASS_REQUIRE", "force")
	if err := open(t, c).Connect(t.Context()); !errors.Is(err, errLoginRefused) {
		t.Errorf("without a user to ask: %v", err)
	}
	c.Prompter = NewPrompter(io.Discard, nil)
	h := open(t, c)
	mustSay(t, h, "input", "cat")
	mustSay(t, h, "input", "cat")
	if b, _ := os.ReadFile(asked); len(b) != 1 {
		t.Errorf("%d prompts, want one", len(b))
	}
}

func TestMasterThatMissesASignalIsEnded(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", masterScript, "sh", dir, "sh", "-c", `trap 'trap - TERM' TERM; echo; while :; do sleep 0.05; done`)
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_, _ = out.Read(make([]byte, 1))
	in.Close()
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("the directory of the control socket is left")
	}
}
