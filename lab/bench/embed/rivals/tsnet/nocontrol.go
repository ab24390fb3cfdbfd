//go:build !control

package main

import "errors"

// startControl fails in the client, whose size and memory must not include Tailscale's servers.
func startControl(string) (string, error) {
	return "", errors.New("build the server with -tags control")
}
