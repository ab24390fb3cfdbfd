package core

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestFirstConnectionClosesLateOnesAndReportsTheFirstError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addrs := []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")}
		delay := func(netip.Addr) time.Duration { return time.Second }
		late, lateEnd := net.Pipe()
		winner, _ := net.Pipe()
		got, err := firstConnection(t.Context(), addrs, delay, func(ctx context.Context, to netip.Addr) (net.Conn, error) {
			switch to {
			case addrs[0]:
				<-ctx.Done()
				return late, nil
			case addrs[2]:
				t.Error("an address is dialled after a connection was made")
			}
			return winner, nil
		})
		if _, closed := lateEnd.Read(nil); got != winner || err != nil || !errors.Is(closed, io.EOF) {
			t.Errorf("got %v, %v; the late connection: %v", got, err, closed)
		}

		_, err = firstConnection(t.Context(), addrs, delay, func(_ context.Context, to netip.Addr) (net.Conn, error) {
			if to != addrs[0] {
				return nil, syscall.ECONNREFUSED
			}
			time.Sleep(time.Minute)
			return nil, syscall.ETIMEDOUT
		})
		if !errors.Is(err, syscall.ETIMEDOUT) {
			t.Errorf("got %v, want the error of the first address", err)
		}
	})
}
