//go:build arm.6 && !purego

package chachapoly

import (
	"github.com/tailscale/wireguard-go/tsasm/arm/chacha20poly1305"
	"golang.org/x/sys/cpu"
)

// tailscale returns the implementation in Tailscale's fork. It repeats the condition of XORKeyStream in tsasm/arm/chacha20.
// The assembly needs ARMv6 (__ARM_ARCH__ in tsasm/arm/regen/regen.sh).
func tailscale() (_ choice, available bool) {
	if cpu.ARM.HasNEON {
		return choice{NEON, chacha20poly1305.New}, true
	}
	return choice{Scalar, chacha20poly1305.New}, true
}
