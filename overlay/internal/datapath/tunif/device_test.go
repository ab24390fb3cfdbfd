package tunif

import (
	"errors"
	"io"
	"os"
	"syscall"
	"testing"

	"golang.zx2c4.com/wireguard/tun"
)

// interfaceOf reads what a test says.
type interfaceOf struct {
	tun.Device
	reads []error // nil: a packet
}

func (i *interfaceOf) Read(_ [][]byte, sizes []int, _ int) (int, error) {
	err := i.reads[0]
	i.reads = i.reads[1:]
	if err != nil {
		return 0, err
	}
	sizes[0] = 20
	return 1, nil
}

func read(err error) error { return &os.PathError{Op: "read", Path: "/dev/net/tun", Err: err} }

func TestOddPacketsEndNothing(t *testing.T) {
	odd := errors.New("unsupported virtio GSO type: 3")
	d := New(&interfaceOf{reads: []error{odd, read(syscall.EINVAL), odd, nil, odd, nil}})
	for range 2 {
		if n, err := d.Read(nil, make([]int, 1), 0); n != 1 || err != nil {
			t.Errorf("%d packets, error %v", n, err)
		}
	}
	if d.Refused() != 4 {
		t.Errorf("%d refused, want 4", d.Refused())
	}
}

func TestEndOfTheInterfaceIsTold(t *testing.T) {
	for _, want := range []error{os.ErrClosed, read(os.ErrClosed), read(io.EOF), read(syscall.EIO), read(syscall.EBADF), syscall.EFAULT, tun.ErrTooManySegments} {
		d := New(&interfaceOf{reads: []error{want}})
		if _, err := d.Read(nil, make([]int, 1), 0); !errors.Is(err, want) || d.Refused() != 0 {
			t.Errorf("%v: error %v, %d refused", want, err, d.Refused())
		}
	}
}
