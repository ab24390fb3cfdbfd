package wgfast

import (
	"testing"
	"testing/synctest"
	"time"

	"golang.zx2c4.com/wireguard/tai64n"
)

func TestTimestampMatchesWireGuardGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for range 1000 {
			if got, want := timestampOf(time.Now()), tai64n.Now(); got != want {
				t.Fatalf("timestamp at %v = %x, want %x", time.Now(), got[:], want[:])
			}
			time.Sleep(7654321 * time.Nanosecond)
		}
	})
}
