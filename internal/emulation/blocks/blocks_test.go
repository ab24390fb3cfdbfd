package blocks

import (
	"net"
	"testing"
	"time"
)

func TestLostAnnouncementIsRepeated(t *testing.T) {
	listen := func() net.PacketConn {
		conn, err := net.ListenPacket("udp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	a, b := listen(), listen()
	send := func(message []byte) {
		if _, err := b.WriteTo(message, a.LocalAddr()); err != nil {
			t.Fatal(err)
		}
	}
	mined, arrived := make(chan time.Time, 1), make(chan time.Time, 1)
	go Node(a, []net.Addr{b.LocalAddr()}, func(_ byte, at time.Time) { mined <- at })
	send(Mine(7))
	if _, _, err := b.ReadFrom(make([]byte, 3)); err != nil { // the announcement, which b's node never sees
		t.Fatal(err)
	}
	go Node(b, nil, func(_ byte, at time.Time) { arrived <- at })
	send(Repeat())
	if got, want := <-arrived, <-mined; !got.Equal(want) {
		t.Errorf("the block was mined at %v, not %v", want, got)
	}
}
