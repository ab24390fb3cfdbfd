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
	names   map[string]string // the paths of the original files, by the paths of their copies
	damaged []string          // FILE:LINE of each skipped line
}

const (
	maxKnownLine = 32 << 10 // longer than any key; the scanner of package knownhosts takes 64 KiB
	maxDamaged   = 1000     // bounds the lines of one file that pass ssh.ParseKnownHosts but that package knownhosts refuses
)

// readKnownLines parses known_hosts files; texts[i] is the content of files[i]. Package knownhosts reads only from
// files, so readKnownLines gives it temporary copies without the malformed lines.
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
		if err := k.writeCleanCopy(name, files[i], text); err != nil {
			return nil, fmt.Errorf("%s: %w", files[i], err)
		}
		k.names[name] = files[i]
		copies = append(copies, name)
	}
	k.match, err = knownhosts.New(copies...)
	return k, err
}

// refusedLine captures the line number in a parse error of package knownhosts.
var refusedLine = regexp.MustCompile(`^knownhosts: .*/[0-9]+:([0-9]+): `)

// writeCleanCopy writes text, the content of file, to the path name. It empties each malformed line instead of removing
// it, so that the line numbers stay the same.
func (k *knownLines) writeCleanCopy(name, file string, text []byte) error {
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
	// Package knownhosts refuses more lines than ParseKnownHosts does, and reports only the first such line. Drop these
	// lines one by one.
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
		n, _ := strconv.Atoi(at[1]) // the range check below covers an overflow
		if n < 1 || n > len(lines) || lines[n-1] == nil {
			return err
		}
		drop(n - 1)
	}
	return errors.New("too many lines are not host keys")
}

// callback returns a host key callback whose errors name the user's original files instead of the copies.
func (k *knownLines) callback() ssh.HostKeyCallback {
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
