//go:build !purego

package chachapoly

import "github.com/tailscale/wireguard-go/tsasm/amd64/chacha20poly1305"

func tailscale() (_ choice, available bool) {
	return choice{SSSE3, chacha20poly1305.New}, chacha20poly1305.Available()
}
