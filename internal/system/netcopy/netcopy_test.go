package netcopy

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// proxied returns the two outer ends of two loopback connections that TCP joins.
func proxied(t *testing.T) (client, server *net.TCPConn) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	pair := func() (outer, inner *net.TCPConn) {
		outer, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
		if err == nil {
			inner, err = l.AcceptTCP()
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = outer.Close() })
		return outer, inner
	}
	client, a := pair()
	server, b := pair()
	go TCP(t.Context(), a, b)
	return client, server
}

func TestTCPPassesAHalfClose(t *testing.T) {
	client, server := proxied(t)
	for _, d := range [][2]*net.TCPConn{{client, server}, {server, client}} {
		_, err := d[0].Write([]byte("all"))
		if err := errors.Join(err, d[0].CloseWrite()); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(d[1]); string(got) != "all" || err != nil {
			t.Errorf("got %q, %v", got, err)
		}
	}
}

func TestTCPPassesAReset(t *testing.T) {
	client, server := proxied(t)
	Reset(server)
	if _, err := io.ReadAll(client); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("got %v, want a reset", err)
	}
}

func TestUDPFlowEndsOnlyWhenIdleBothWays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sender, a := net.Pipe()
		receiver, b := net.Pipe()
		ended := make(chan error, 1)
		go func() { ended <- UDP(t.Context(), a, b) }()
		for range 5 {
			time.Sleep(UDPIdle - time.Second)
			_, errWrite := sender.Write([]byte("x"))
			_, errRead := receiver.Read(make([]byte, 1))
			if err := errors.Join(errWrite, errRead); err != nil {
				t.Fatal(err)
			}
		}
		if err := <-ended; !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("got %v, want the idle timeout", err)
		}
	})
}
