package host

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
)

// knownLines holds the keys of known_hosts files, without the malformed lines. OpenSSH skips such lines too,
// because a truncated line says nothing about other hosts. Package knownhosts rejects the whole file instead.
type knownLines struct {
	match   ssh.HostKeyCallback
	names   map[string]string // of the files, by those of our copies
	damaged []string          // FILE:LINE of what was passed over
}

const (
	maxKnownLine = 32 << 10 // longer than any key; the scanner of package knownhosts takes 64 KiB
	maxDamaged   = 1000     // lines of one file that only package knownhosts can tell
)

// readKnownLines reads texts by the names of their files.
func readKnownLines(files []string, texts [][]byte) (*knownLines, error) {
	k := &knownLines{names: make(map[string]string)}
	dir, err := os.MkdirTemp("", "kubeinit-known-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	var copies []string
	for i, text := range texts {
		name := fmt.Sprintf("%s/%d", dir, i)
		if err := k.copy(name, files[i], text); err != nil {
			return nil, fmt.Errorf("%s: %w", files[i], err)
		}
		k.names[name] = files[i]
		copies = append(copies, name)
	}
	k.match, err = knownhosts.New(copies...)
	return k, err
}

// refusedLine is where package knownhosts says which line it does not understand.
var refusedLine = regexp.MustCompile(`^knownhosts: .*/[0-9]+:([0-9]+): `)

// copy writes the good lines of a text, each where it was, so that numbers hold.
func (k *knownLines) copy(name, file string, text []byte) error {
	lines := bytes.Split(text, []byte("\n"))
	drop := func(i int) {
		lines[i] = nil
		k.damaged = append(k.damaged, fmt.Sprintf("%s:%d", file, i+1))
	}
	for i, line := range lines {
		line = bytes.TrimSpace(line)
		if len(line) == 0 || line[0] == '#' {
			continue
		}
		if _, _, _, _, _, err := ssh.ParseKnownHosts(line); err != nil || len(line) > maxKnownLine {
			drop(i)
		}
	}
	for range maxDamaged {
		if err := os.WriteFile(name, bytes.Join(lines, []byte("\n")), 0o600); err != nil {
			return err
		}
		_, err := knownhosts.New(name)
		if err == nil {
			return nil
		}
		at := refusedLine.FindStringSubmatch(err.Error())
		if at == nil {
			return err
		}
		n, _ := strconv.Atoi(at[1])
		if n < 1 || n > len(lines) || lines[n-1] == nil {
			return err
		}
		drop(n - 1)
	}
	return errors.New("too many lines are not host keys")
}

// check is a host key callback whose errors name the user's original files.
func (k *knownLines) check() ssh.HostKeyCallback {
	return func(address string, remote net.Addr, key ssh.PublicKey) error {
		err := k.match(address, remote, key)
		if other, ok := errors.AsType[*knownhosts.KeyError](err); ok {
			named := &knownhosts.KeyError{Want: slices.Clone(other.Want)}
			for i, w := range named.Want {
				named.Want[i].Filename = k.names[w.Filename]
			}
			return named
		}
		return err
	}
}
