package wgfast

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.zx2c4.com/wireguard/device"
)

var here, there = []byte("192.0.2.1:51820"), []byte("192.0.2.2:51820")

// mustMessage is an initiation without MACs for 2.
func mustMessage(t testing.TB) []byte {
	t.Helper()
	b, _, _, _ := shake(t, Key{})
	return b
}

func TestCookieShowsThatTheSenderIsReachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		two := mustIdentity(t, 2)
		g, j, b := newCookieChecker(&two.public), cookieState{}, mustMessage(t)
		j.addMACs(b, &two.public)
		if !g.validMAC1(b) || g.validMAC2(b, here) {
			t.Fatal("want a message that is meant for us, without a cookie")
		}
		reply := g.createReply(b, here)
		if typeOf(reply) != typeCookie {
			t.Fatalf("reply %x, want a cookie", reply)
		}
		if !j.consumeReply(reply, &two.public) {
			t.Fatal("the cookie is not accepted")
		}
		j.addMACs(b, &two.public)
		if !g.validMAC1(b) || !g.validMAC2(b, here) {
			t.Error("a message with our cookie is refused")
		}
		if g.validMAC2(b, there) {
			t.Error("the cookie of one address is good for another")
		}
		if newCookieChecker(&two.public).validMAC2(b, here) {
			t.Error("a cookie of somebody else is good")
		}
		next := mustMessage(t)
		j.addMACs(next, &two.public)
		if j.consumeReply(reply, &two.public) {
			t.Error("a reply to an older message is accepted")
		}
		time.Sleep(cookieLifetime + time.Millisecond)
		if g.validMAC2(b, here) {
			t.Error("a cookie is good for longer than two minutes")
		}
		last := mustMessage(t)
		j.addMACs(last, &two.public)
		if !bytes.Equal(last[initiationSize-macSize:], make([]byte, macSize)) {
			t.Error("an old cookie is still used")
		}
	})
}

func TestChangedMACsAndCookiesAreRefused(t *testing.T) {
	two := mustIdentity(t, 2)
	g, j, b := newCookieChecker(&two.public), cookieState{}, mustMessage(t)
	j.addMACs(b, &two.public)
	reply := g.createReply(b, here)
	for i := 4; i < len(reply); i++ {
		bad := slices.Clone(reply)
		bad[i] ^= 1
		if j.consumeReply(bad, &two.public) {
			t.Errorf("a cookie with a changed byte %d is accepted", i)
		}
	}
	if other := mustIdentity(t, 3); j.consumeReply(reply, &other.public) {
		t.Error("a cookie of another peer is accepted")
	}
	if (&cookieState{}).consumeReply(reply, &two.public) {
		t.Error("a cookie is accepted that nobody asked for")
	}
	if !j.consumeReply(reply, &two.public) {
		t.Fatal("the right cookie is refused")
	}
	j.addMACs(b, &two.public)
	for i := range b {
		bad := slices.Clone(b)
		bad[i] ^= 1
		if i < initiationSize-macSize && g.validMAC1(bad) {
			t.Errorf("a changed byte %d is not noticed by the first MAC", i)
		}
		if g.validMAC2(bad, here) {
			t.Errorf("a changed byte %d is not noticed by the second MAC", i)
		}
	}
}

func TestReferenceUnderstandsOurCookies(t *testing.T) {
	two := mustIdentity(t, 2)
	var generator device.CookieGenerator
	generator.Init(device.NoisePublicKey(two.public))
	g, b := newCookieChecker(&two.public), mustMessage(t)
	generator.AddMacs(b)
	if !g.validMAC1(b) {
		t.Fatal("the first MAC of the reference is refused")
	}
	var reply device.MessageCookieReply
	readInto(t, g.createReply(b, here), &reply)
	if !generator.ConsumeReply(&reply) {
		t.Fatal("the reference refuses our cookie")
	}
	generator.AddMacs(b)
	if !g.validMAC2(b, here) {
		t.Error("the second MAC of the reference is refused")
	}
}

func TestWeUnderstandCookiesOfTheReference(t *testing.T) {
	two := mustIdentity(t, 2)
	var checker device.CookieChecker
	checker.Init(device.NoisePublicKey(two.public))
	j, b := cookieState{}, mustMessage(t)
	j.addMACs(b, &two.public)
	if !checker.CheckMAC1(b) {
		t.Fatal("the reference refuses our first MAC")
	}
	reply, err := checker.CreateReply(b, 77, here)
	if err != nil {
		t.Fatal(err)
	}
	if !j.consumeReply(layOut(t, reply), &two.public) {
		t.Fatal("the cookie of the reference is refused")
	}
	j.addMACs(b, &two.public)
	if !checker.CheckMAC2(b, here) {
		t.Error("the reference refuses our second MAC")
	}
}
