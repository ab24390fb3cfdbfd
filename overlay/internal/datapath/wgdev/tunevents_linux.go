package wgdev

import (
	"errors"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// linkPollInterval is how soon a change of the interface is noticed if the netlink socket has failed. Lost
// notifications cause a poll at once.
const linkPollInterval = 30 * time.Second

// tunEvents is a TUN device that tells the driver when its interface goes up or down or changes its
// MTU. wireguard-go's own listener parses the notifications of all interfaces and ends the device when
// it misses one (tun_linux.go, routineNetlinkListener: any error, ENOBUFS included). Here a
// notification only triggers a poll, so losing one is harmless.
type tunEvents struct {
	tun.Device
	name   string
	events chan tun.Event
	start  <-chan struct{} // Config.Start: no event is sent until it is closed; nil: no wait
	stop   chan struct{}
	ended  sync.WaitGroup
	once   sync.Once
	err    error // of Close
}

// withEvents takes over t. Its goroutines end in Close.
func withEvents(t tun.Device, name string, start <-chan struct{}) *tunEvents {
	e := &tunEvents{Device: t, name: name, start: start, events: make(chan tun.Event), stop: make(chan struct{})}
	e.ended.Go(e.run)
	return e
}

func (e *tunEvents) Events() <-chan tun.Event { return e.events }

// awaitStart waits for Config.Start. It returns false if the device is closed first.
func (e *tunEvents) awaitStart() bool {
	if e.start == nil {
		return true
	}
	select {
	case <-e.start:
		return true
	case <-e.stop:
		return false
	}
}

func (e *tunEvents) Close() error {
	e.once.Do(func() {
		close(e.stop)
		e.ended.Wait()
		e.err = e.Device.Close()
	})
	return e.err
}

// run polls the interface after each notification, and sends an event for each change of its state or MTU.
func (e *tunEvents) run() {
	defer close(e.events)
	if !e.awaitStart() {
		return
	}
	changed := e.listen()
	var wasUp bool
	var lastMTU int
	for {
		// If the interface is gone, the packet reader gets the error.
		if up, err := isUp(e.name); err == nil && up != wasUp {
			event := tun.Event(tun.EventDown)
			if up {
				event = tun.EventUp
			}
			if !e.sendEvent(event) {
				return
			}
			wasUp = up
		}
		if mtu, err := e.MTU(); err == nil && mtu != lastMTU {
			if !e.sendEvent(tun.EventMTUUpdate) {
				return
			}
			lastMTU = mtu
		}
		select {
		case <-e.stop:
			return
		case <-changed:
		case <-time.After(loop.Aligned(linkPollInterval)): // Aligned makes the idle loops of the process wake up together.
		}
	}
}

// sendEvent passes an event to the driver. It reports false if the device is closed first.
func (e *tunEvents) sendEvent(event tun.Event) bool {
	select {
	case e.events <- event:
		return true
	case <-e.stop:
		return false
	}
}

// listen returns a channel that signals a change of any interface. If the netlink socket fails, the channel stays silent,
// and only the periodic poll remains.
func (e *tunEvents) listen() <-chan struct{} {
	changed := make(chan struct{}, 1)
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return changed
	}
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: unix.RTMGRP_LINK}); err != nil {
		_ = unix.Close(fd)
		return changed
	}
	socket := os.NewFile(uintptr(fd), "netlink")
	e.ended.Go(func() { // ends in Close, and ends the reader below
		<-e.stop
		_ = socket.Close()
	})
	e.ended.Go(func() { // ends when the socket is closed
		for b := make([]byte, 1<<12); ; {
			if _, err := socket.Read(b); err != nil && !errors.Is(err, unix.ENOBUFS) {
				return
			}
			select { // also after an overflow: the poll sees the current state
			case changed <- struct{}{}:
			default:
			}
		}
	})
	return changed
}

// isUp reports whether an interface is administratively up.
func isUp(name string) (bool, error) {
	request, err := interfaceIoctl(unix.SIOCGIFFLAGS, name, nil)
	if err != nil {
		return false, err
	}
	return request.Uint16()&unix.IFF_UP != 0, nil
}
