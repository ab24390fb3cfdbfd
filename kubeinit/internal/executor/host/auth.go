package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
)

// The built-in client authenticates only with keys, and never prompts. It can therefore use a key file with a passphrase
// only if the user's SSH agent (ssh-agent) holds the same key.

// defaultKeyFiles are the key files in ~/.ssh that are tried if Config.Key is empty.
var defaultKeyFiles = []string{"id_ed25519", "id_ecdsa", "id_rsa"}

// clientConfig returns the configuration for a handshake of the built-in client. The SSH agent signs during the
// handshake, so the caller must call release, which closes the connection to the agent, only afterwards.
func (h *SSH) clientConfig(ctx context.Context) (config *ssh.ClientConfig, release func(), err error) {
	keys, err := h.knownHosts()
	if err != nil {
		return nil, nil, err
	}
	signers, release, err := h.signers(ctx)
	if err != nil {
		return nil, nil, err
	}
	return &ssh.ClientConfig{
		User:              h.user(),
		Auth:              []ssh.AuthMethod{ssh.PublicKeys(signers...)},
		HostKeyCallback:   keys.check,
		HostKeyAlgorithms: keys.algorithms(h.address()),
	}, release, nil
}

// signers returns at least one key to offer. If Config.Key is set, it returns only that key. Otherwise it returns the
// keys of the SSH agent and of defaultKeyFiles. A failure of the agent is an error only if no key is left.
// release closes the connection to the agent. After an error, signers has called release itself.
func (h *SSH) signers(ctx context.Context) (keys []ssh.Signer, release func(), err error) {
	agentKeys, release, agentErr := h.agentSigners(ctx)
	defer func() {
		if err != nil {
			release()
		}
	}()
	if h.config.Key != "" {
		key, err := h.loadKey(h.expandHome(h.config.Key), agentKeys)
		if err != nil {
			return nil, release, err
		}
		return []ssh.Signer{key}, release, nil
	}
	keys = agentKeys
	var encrypted []string
	for _, name := range defaultKeyFiles {
		name = h.expandHome(filepath.Join("~/.ssh", name))
		key, err := h.loadKey(name, agentKeys)
		encryptedErr, isEncrypted := errors.AsType[*encryptedError](err)
		switch {
		case err == nil:
			keys = append(keys, key)
		case isEncrypted:
			encrypted = append(encrypted, encryptedErr.file)
		case !errors.Is(err, fs.ErrNotExist):
			return nil, release, err
		}
	}
	switch {
	case len(keys) > 0:
		return keys, release, nil
	case agentErr != nil:
		return nil, release, agentErr
	case len(encrypted) > 0:
		return nil, release, &encryptedError{encrypted[0]}
	}
	return nil, release, fmt.Errorf("no SSH key: the agent has none, and there is none of %s in %s; give one as ssh.key, or type: ssh-add",
		strings.Join(defaultKeyFiles, ", "), h.expandHome("~/.ssh"))
}

// agentSigners returns the keys of the SSH agent, or no keys if there is no agent. The returned function closes the
// connection to the agent, and is never nil.
func (h *SSH) agentSigners(ctx context.Context) ([]ssh.Signer, func(), error) {
	if h.config.AgentSocket == "" {
		return nil, func() {}, nil
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", h.config.AgentSocket)
	if err != nil {
		return nil, func() {}, fmt.Errorf("the SSH agent does not answer: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // the reader gets the error
	release := func() {
		stop()
		_ = conn.Close() // nothing was written that could be lost
	}
	keys, err := agent.NewClient(conn).Signers()
	if err != nil {
		return nil, release, fmt.Errorf("keys of the SSH agent: %w", err)
	}
	return keys, release, nil
}

// encryptedError reports a key file with a passphrase. The built-in client does not prompt for passphrases.
type encryptedError struct{ file string }

// Error names the file, and the command that adds the key to the agent.
func (e *encryptedError) Error() string {
	return fmt.Sprintf("key %s has a passphrase, and the SSH agent does not hold it; type: ssh-add %s", e.file, Quote(e.file))
}

// maxKeyFile is several times the size of the largest key in use, in bytes: 13 kB
// for RSA of 16,384 bits.
const maxKeyFile = 64 << 10

// loadKey reads a private key. If the key has a passphrase, loadKey returns the same key from agentKeys, or an
// *encryptedError if the agent does not hold it.
func (h *SSH) loadKey(name string, agentKeys []ssh.Signer) (ssh.Signer, error) {
	b, err := plaintext.ReadFile(name, maxKeyFile)
	_, binary := errors.AsType[*plaintext.EncodingError](err)
	_, large := errors.AsType[*plaintext.SizeError](err)
	switch {
	case binary, large:
		return nil, fmt.Errorf("SSH key %s: %w; want a private key as ssh-keygen writes it", name, err)
	case err != nil:
		return nil, fmt.Errorf("SSH key: %w", err)
	}
	key, err := ssh.ParsePrivateKey(b)
	if missing, encrypted := errors.AsType[*ssh.PassphraseMissingError](err); encrypted {
		return findInAgent(name, missing.PublicKey, agentKeys)
	}
	// Before err is reported, look for two common mistakes that have a better message.
	if bytes.HasPrefix(b, []byte("PuTTY-User-Key-File-")) {
		return nil, fmt.Errorf("SSH key %s: is in PuTTY format; type: puttygen %s -O private-openssh -o NEW", name, Quote(name))
	}
	if _, _, _, _, publicErr := ssh.ParseAuthorizedKey(b); publicErr == nil {
		return nil, fmt.Errorf("SSH key %s: is a public key; want the private one, which has the same name without .pub", name)
	}
	if err != nil {
		return nil, fmt.Errorf("SSH key %s: %w", name, err)
	}
	return key, nil
}

// findInAgent returns the agent's key for the encrypted key file name. public is the public key from that file. It is
// nil for old formats, which do not store the public key in the clear; findInAgent then reads name.pub.
func findInAgent(name string, public ssh.PublicKey, agentKeys []ssh.Signer) (ssh.Signer, error) {
	if public == nil {
		if b, err := os.ReadFile(name + ".pub"); err == nil {
			public, _, _, _, _ = ssh.ParseAuthorizedKey(b) // after an error, public is nil and the result is an encryptedError
		}
	}
	for _, k := range agentKeys {
		if public != nil && bytes.Equal(k.PublicKey().Marshal(), public.Marshal()) {
			return k, nil
		}
	}
	return nil, &encryptedError{name}
}

// expandHome replaces a leading ~/ with the user's home directory.
func (h *SSH) expandHome(name string) string {
	if rest, ok := strings.CutPrefix(name, "~/"); ok {
		return filepath.Join(h.config.Home, rest)
	}
	return name
}

// handshakeError turns a failed handshake of the built-in client into an error for the user.
func (h *SSH) handshakeError(err error) error {
	if key, ok := errors.AsType[*KeyError](err); ok {
		return key
	}
	if strings.Contains(err.Error(), "unable to authenticate") {
		return fmt.Errorf("user %s at %s accepts none of the SSH keys; add one to its authorized_keys, or name another as ssh.key: %w", h.user(), h.address(), err)
	}
	return fmt.Errorf("connect to %s: %w", h.address(), err)
}
