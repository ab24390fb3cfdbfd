package wgfast

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tai64n"
	"golang.zx2c4.com/wireguard/tun/tuntest"
)

// private is the key of somebody in a test.
func private(n byte) Key { return Key{1: n, 7: 200, 31: 64} }

func mustIdentity(t testing.TB, n byte) identity {
	t.Helper()
	id, err := newIdentity(private(n))
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func mustRelate(t testing.TB, id identity, n byte, preshared Key) *peerKeys {
	t.Helper()
	other := mustIdentity(t, n)
	r, err := id.precompute(other.public, preshared)
	if err != nil {
		t.Fatal(err)
	}
	return &r
}

// secrets are the pre-shared keys that handshakes are tried with.
var secrets = map[string]Key{"no secret": {}, "a secret": {5: 5}}

// shake is a whole handshake between 1 and 2, with both messages.
func shake(t testing.TB, preshared Key) (initiation, response []byte, o *initiatorState, keys [2]transportKeys) {
	t.Helper()
	one, two := mustIdentity(t, 1), mustIdentity(t, 2)
	to, from := mustRelate(t, one, 2, preshared), mustRelate(t, two, 1, preshared)
	now := tai64n.Now()
	initiation, o, err := one.createInitiation(to, 77, now)
	if err != nil {
		t.Fatal(err)
	}
	c, ok := two.consumeInitiation(initiation)
	if !ok || c.public != one.public || c.sender != 77 {
		t.Fatalf("heard %+v, %v, want a call of 1", c, ok)
	}
	if at, ok := c.authenticate(from); !ok || at != now {
		t.Fatalf("called at %v, %v, want %v", at, ok, now)
	}
	if response, keys[1], err = c.createResponse(from, 88); err != nil {
		t.Fatal(err)
	}
	if keys[0], err = o.consumeResponse(&one, to, response); err != nil {
		t.Fatal(err)
	}
	return initiation, response, o, keys
}

func TestHandshakeGivesBothTheSameKeys(t *testing.T) {
	for name, preshared := range secrets {
		t.Run(name, func(t *testing.T) {
			_, _, _, keys := shake(t, preshared)
			if keys[0].send != keys[1].receive || keys[0].receive != keys[1].send || keys[0].send == keys[0].receive || keys[0].send == (Key{}) {
				t.Errorf("keys %x, want two that are crossed", keys)
			}
			_, _, _, others := shake(t, preshared)
			if others[0].send == keys[0].send {
				t.Error("two handshakes have the same keys")
			}
		})
	}
}

// deafBind has no sockets.
type deafBind struct{ conn.Bind }

func (deafBind) Open(uint16) ([]conn.ReceiveFunc, uint16, error) { return nil, 1, nil }
func (deafBind) Close() error                                    { return nil }
func (deafBind) SetMark(uint32) error                            { return nil }
func (deafBind) BatchSize() int                                  { return 1 }

// reference is wireguard-go as gateway n, with one peer.
func reference(t testing.TB, n, peer byte, preshared Key) (*device.Device, *device.Peer) {
	t.Helper()
	d := device.NewDevice(tuntest.NewChannelTUN().TUN(), deafBind{}, device.NewLogger(device.LogLevelSilent, ""))
	t.Cleanup(d.Close)
	if err := d.Up(); err != nil {
		t.Fatal(err)
	}
	public := mustIdentity(t, peer).public
	if err := d.IpcSet(fmt.Sprintf("private_key=%x\npublic_key=%x\npreshared_key=%x\n", private(n), public, preshared)); err != nil {
		t.Fatal(err)
	}
	return d, d.LookupPeer(device.NoisePublicKey(public))
}

func layOut(t testing.TB, message any) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := binary.Write(&b, binary.LittleEndian, message); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func readInto(t testing.TB, b []byte, message any) {
	t.Helper()
	if err := binary.Read(bytes.NewReader(b), binary.LittleEndian, message); err != nil {
		t.Fatal(err)
	}
}

func TestReferenceUnderstandsOurInitiation(t *testing.T) {
	for name, preshared := range secrets {
		t.Run(name, func(t *testing.T) {
			one := mustIdentity(t, 1)
			to := mustRelate(t, one, 2, preshared)
			theirs, peer := reference(t, 2, 1, preshared)
			b, o, err := one.createInitiation(to, 77, tai64n.Now())
			if err != nil {
				t.Fatal(err)
			}
			var initiation device.MessageInitiation
			readInto(t, b, &initiation)
			if got := theirs.ConsumeMessageInitiation(&initiation); got != peer {
				t.Fatalf("the reference takes it for one of %v, want %v", got, peer)
			}
			response, err := theirs.CreateMessageResponse(peer)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := o.consumeResponse(&one, to, layOut(t, response)); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestReferenceUnderstandsOurResponse(t *testing.T) {
	for name, preshared := range secrets {
		t.Run(name, func(t *testing.T) {
			two := mustIdentity(t, 2)
			from := mustRelate(t, two, 1, preshared)
			theirs, peer := reference(t, 1, 2, preshared)
			initiation, err := theirs.CreateMessageInitiation(peer)
			if err != nil {
				t.Fatal(err)
			}
			c, ok := two.consumeInitiation(layOut(t, initiation))
			if !ok || c.public != from.public {
				t.Fatal("the initiation of the reference is not understood")
			}
			if _, ok := c.authenticate(from); !ok {
				t.Fatal("the reference is not believed")
			}
			b, _, err := c.createResponse(from, 88)
			if err != nil {
				t.Fatal(err)
			}
			var response device.MessageResponse
			readInto(t, b, &response)
			if got := theirs.ConsumeMessageResponse(&response); got != peer {
				t.Errorf("the reference takes it for one of %v, want %v", got, peer)
			}
		})
	}
}

func TestChangedHandshakesAreRefused(t *testing.T) {
	initiation, response, o, _ := shake(t, Key{})
	one, two := mustIdentity(t, 1), mustIdentity(t, 2)
	to, from := mustRelate(t, one, 2, Key{}), mustRelate(t, two, 1, Key{})
	believed := func(id identity, b []byte) bool {
		c, ok := id.consumeInitiation(b)
		if !ok {
			return false
		}
		_, ok = c.authenticate(from)
		return ok
	}
	if !believed(two, initiation) {
		t.Fatal("an initiation is refused")
	}
	if believed(mustIdentity(t, 3), initiation) {
		t.Error("an initiation for another gateway is believed")
	}
	for i := 8; i < initiationSize-2*macSize; i++ {
		bad := slices.Clone(initiation)
		bad[i] ^= 1
		if believed(two, bad) {
			t.Errorf("an initiation with a changed byte %d is believed", i)
		}
	}
	for i := 12; i < responseSize-2*macSize; i++ {
		bad := slices.Clone(response)
		bad[i] ^= 1
		if _, err := o.consumeResponse(&one, to, bad); err == nil {
			t.Errorf("a response with a changed byte %d is believed", i)
		}
	}
	if _, err := o.consumeResponse(&one, to, response); err != nil {
		t.Errorf("after false responses the right one is refused: %v", err)
	}
	if _, err := o.consumeResponse(&one, mustRelate(t, one, 2, Key{1}), response); err == nil {
		t.Error("a response without the pre-shared key is believed")
	}
}

// The private key of a peer does not help to appear as another one.
func TestNobodySpeaksForAnother(t *testing.T) {
	three := mustIdentity(t, 3)
	two := mustIdentity(t, 2)
	three.public = mustIdentity(t, 1).public
	b, _, err := three.createInitiation(mustRelate(t, three, 2, Key{}), 1, tai64n.Now())
	if err != nil {
		t.Fatal(err)
	}
	c, ok := two.consumeInitiation(b)
	if !ok || c.public != three.public {
		t.Fatal("want a call that says it is of 1")
	}
	if _, ok := c.authenticate(mustRelate(t, two, 1, Key{})); ok {
		t.Error("3 is believed to be 1")
	}
}

// With keys of low order everybody knows the result (RFC 7748, section 6.1).
func TestKeysOfLowOrderAreRefused(t *testing.T) {
	id := mustIdentity(t, 1)
	for _, low := range []Key{{}, {1}} {
		if _, err := id.precompute(low, Key{}); err == nil {
			t.Errorf("%x is accepted as a peer", low)
		}
		b := append([]byte{typeInitiation, 0, 0, 0, 0, 0, 0, 0}, low[:]...)
		if _, ok := id.consumeInitiation(append(b, make([]byte, initiationSize-len(b))...)); ok {
			t.Errorf("%x is accepted as an ephemeral key", low)
		}
	}
}

// FuzzHandshake writes over a part of each message, cuts it, or sends something else.
func FuzzHandshake(f *testing.F) {
	initiation, response, o, _ := shake(f, Key{})
	one, two := mustIdentity(f, 1), mustIdentity(f, 2)
	to := mustRelate(f, one, 2, Key{})
	f.Add(uint8(0), []byte{typeInitiation, 0, 0, 0})
	f.Add(uint8(8), make([]byte, 32))
	f.Add(uint8(40), []byte{1})
	f.Add(uint8(0), make([]byte, initiationSize))
	f.Fuzz(func(t *testing.T, at uint8, b []byte) {
		over := func(message []byte) []byte {
			out := slices.Clone(message)
			copy(out[min(int(at), len(out)):], b)
			return out
		}
		if m := over(initiation); typeOf(m) == typeInitiation {
			if _, ok := two.consumeInitiation(m); ok && !bytes.Equal(m[8:88], initiation[8:88]) {
				t.Errorf("%x is accepted", m)
			}
		}
		if m := over(response); typeOf(m) == typeResponse {
			if _, err := o.consumeResponse(&one, to, m); err == nil && !bytes.Equal(m[12:60], response[12:60]) {
				t.Errorf("%x is accepted", m)
			}
		}
		if typeOf(b) == typeCookie {
			j := cookieState{sent: true}
			if j.consumeReply(b, &two.public) {
				t.Errorf("%x is accepted", b)
			}
		}
	})
}

func TestUnderLoadOnlyAnAuthenticatedHandshakeIsRefunded(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		b.underLoadUntil.Store(math.MaxInt64)
		want := func(when string, want int) {
			t.Helper()
			synctest.Wait()
			b.refunds.mu.Lock()
			defer b.refunds.mu.Unlock()
			got := 0
			for _, n := range b.refunds.tokens {
				got += n
			}
			if got != want {
				t.Errorf("%s: %d tokens, want %d", when, got, want)
			}
		}
		a.send(b)
		p.took()
		want("without a cookie", 0)
		time.Sleep(rekeyTimeout + rekeyJitter)
		want("after the handshake", 1)
		b.arrived() // the device receives nothing more until its interface is read
		p.deliver(p.took()[0])
		want("after a replay", 0)
	})
}
