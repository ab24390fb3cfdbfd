package command

import (
	"testing"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestStatusNamesTheCipherOfEachPeer(t *testing.T) {
	aes := core.PeerStatus{Gateway: "new", State: core.PeerUp, Cipher: core.CipherAES256GCM}
	chaCha := core.PeerStatus{Gateway: "old", State: core.PeerUp, Cipher: core.CipherChaCha20Poly1305}
	down := core.PeerStatus{Gateway: "down", State: core.PeerUnreachable, Cipher: core.CipherChaCha20Poly1305}
	for want, peers := range map[string][]core.PeerStatus{
		"AES-256-GCM or ChaCha20-Poly1305 (avx2), depending on the peer": {down},
		"AES-256-GCM with every gateway":                                 {aes, down},
		"ChaCha20-Poly1305 (avx2) with every gateway":                    {chaCha},
		"ChaCha20-Poly1305 (avx2) with old; otherwise AES-256-GCM":       {aes, chaCha},
		"AES-256-GCM with new; otherwise ChaCha20-Poly1305 (avx2)":       {aes, chaCha, chaCha},
	} {
		if got := cipherLine(core.SelfStatus{Cipher: "avx2", AES: true}, peers); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
