package chachapoly

import (
	"bytes"
	"crypto/cipher"
	cryptorand "crypto/rand"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"

	"golang.org/x/crypto/chacha20poly1305"
)

// forEachChoice runs a test for each implementation that this CPU can run.
func forEachChoice(t *testing.T, test func(*testing.T, choice)) {
	t.Helper()
	choices := []choice{fastest()}
	if fork, available := tailscale(); available && fork.implementation != Fastest() {
		choices = append(choices, fork)
	}
	for _, c := range choices {
		t.Run(string(c.implementation), func(t *testing.T) { test(t, c) })
	}
}

// guardSize is the number of bytes behind an output that must stay unchanged.
const guardSize = 64

// randomBytes returns a slice at a random alignment.
func randomBytes(size int) []byte {
	offset := rand.N(16)
	b := make([]byte, offset+size)
	_, _ = cryptorand.Read(b) // never fails
	return b[offset:]
}

func mustAEAD(t *testing.T, c choice, key []byte) cipher.AEAD {
	t.Helper()
	aead, err := c.newAEAD(key)
	if err != nil {
		t.Fatal(err)
	}
	return aead
}

// compareWithXCrypto encrypts, decrypts and forges one random message.
func compareWithXCrypto(t *testing.T, c choice, size int, inPlace bool) {
	t.Helper()
	key := randomBytes(chacha20poly1305.KeySize)
	nonce := randomBytes(chacha20poly1305.NonceSize)
	additional := randomBytes(rand.N(2) * rand.N(80)) // WireGuard's transport messages have no additional data
	plaintext := randomBytes(size)
	fail := func(problem string) {
		t.Helper()
		t.Fatalf("%s: in place %t, key %x, nonce %x, additional data %x, plaintext %x", problem, inPlace, key, nonce, additional, plaintext)
	}
	aead := mustAEAD(t, c, key)
	want := mustAEAD(t, xcrypto(), key).Seal(nil, nonce, plaintext, additional)

	buffer := randomBytes(len(want) + guardSize)
	guard := bytes.Clone(buffer[len(want):])
	input := plaintext
	if inPlace {
		input = append(buffer[:0], plaintext...)
	}
	ciphertext := aead.Seal(buffer[:0], nonce, input, additional)
	if !bytes.Equal(ciphertext, want) {
		fail("Seal differs from x/crypto")
	}
	if !inPlace {
		ciphertext = want
	}
	if opened, err := aead.Open(buffer[:0], nonce, ciphertext, additional); err != nil || !bytes.Equal(opened, plaintext) {
		fail("Open does not return the plaintext")
	}
	if !bytes.Equal(buffer[len(want):], guard) {
		fail("the bytes behind the output have changed")
	}
	if _, err := aead.Open(nil, nonce, want[:rand.N(len(want))], additional); err == nil {
		fail("Open accepts a truncated message")
	}
	want[rand.N(len(want))] ^= 1 << rand.N(8)
	if _, err := aead.Open(nil, nonce, want, additional); err == nil {
		fail("Open accepts a changed bit")
	}
}

// The assembly has a branch for each remainder of the length, so the test has every length up to a full packet.
func TestEachImplementationAgreesWithXCrypto(t *testing.T) {
	forEachChoice(t, func(t *testing.T, c choice) {
		for size := range 1600 {
			compareWithXCrypto(t, c, size, false)
			compareWithXCrypto(t, c, size, true)
		}
	})
}

// A collection preempts goroutines by a signal, which crashes assembly that has overwritten a register of the runtime.
func TestLongMessagesSurvivePreemption(t *testing.T) {
	forEachChoice(t, func(t *testing.T, c choice) {
		var collector sync.WaitGroup
		t.Cleanup(collector.Wait)
		collector.Go(func() {
			for t.Context().Err() == nil {
				runtime.GC()
			}
		})
		for i := range 50 {
			compareWithXCrypto(t, c, rand.N(1<<16), i%2 == 0)
		}
	})
}

func TestPacketsCauseNoAllocation(t *testing.T) {
	forEachChoice(t, func(t *testing.T, c choice) {
		aead := mustAEAD(t, c, randomBytes(chacha20poly1305.KeySize))
		nonce := randomBytes(aead.NonceSize())
		packet := make([]byte, 1420, 1420+aead.Overhead())
		allocations := testing.AllocsPerRun(10, func() {
			_, _ = aead.Open(packet[:0], nonce, aead.Seal(packet[:0], nonce, packet, nil), nil)
		})
		if allocations != 0 {
			t.Errorf("%v allocations for a packet, want none", allocations)
		}
	})
}

// The test on emulated CPUs reads the log of this test.
func TestNewRefusesAShortKey(t *testing.T) {
	t.Logf("New uses %s.", Fastest())
	if _, err := New(make([]byte, chacha20poly1305.KeySize-1)); err == nil {
		t.Error("New accepts a key of 31 bytes")
	}
}
