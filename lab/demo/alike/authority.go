//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// authority is a CA of easy-rsa.
type authority struct{ dir string }

func newAuthority(ctx context.Context) (*authority, error) {
	dir, err := os.MkdirTemp("", "alike")
	if err != nil {
		return nil, err
	}
	a := &authority{dir}
	err = a.run(ctx, `easyrsa init-pki; easyrsa build-ca nopass; easyrsa build-server-full hub nopass
		for name in anna ben north; do easyrsa build-client-full $name nopass; done
		easyrsa gen-crl
		openvpn --genkey secret static.key
		openvpn --genkey tls-crypt-v2-server v2.key; openvpn --tls-crypt-v2 v2.key --genkey tls-crypt-v2-client v2-client.key`)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return a, nil
}

func (a *authority) addAndRevoke(ctx context.Context) error {
	return a.run(ctx, "easyrsa build-client-full dora nopass; easyrsa revoke ben; easyrsa gen-crl")
}

func (a *authority) run(ctx context.Context, script string) error {
	cmd := exec.CommandContext(ctx, "sh", "-ec", "PATH=/usr/share/easy-rsa:$PATH\n"+script)
	cmd.Dir = a.dir
	cmd.Env = append(os.Environ(), "EASYRSA_BATCH=1", "EASYRSA_ALGO=ec", "EASYRSA_CURVE=prime256v1", "EASYRSA_PKI="+a.dir+"/pki")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("easy-rsa: %w: %s", err, out)
	}
	return nil
}

// read returns "" for a missing file, which the program that needs the file then reports.
func (a *authority) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(a.dir, name))
	return string(text)
}

func (a *authority) inline(option, name string) string {
	return fmt.Sprintf("<%s>\n%s</%[1]s>\n", option, a.read(name))
}
