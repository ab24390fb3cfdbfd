package wgmodel

import (
	"encoding/binary"
	"errors"
	"net"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"
)

// outbox holds the messages to send once the lock is released. Each goroutine has its own.
type outbox struct {
	messages []outgoing
	one      [1][]byte
}

type outgoing struct {
	to *peer
	b  []byte
}

// enter takes the lock; leave releases it and sends the messages posted meanwhile.
func (m *Model) enter(out *outbox) {
	m.mu.Lock()
	m.out = out
}

func (m *Model) leave() {
	out := m.out
	m.out = nil
	m.mu.Unlock()
	for _, msg := range out.messages {
		out.one[0] = msg.b
		if err := m.bind.Send(out.one[:], msg.to.endpoint); err != nil {
			continue // lost, as on a network
		}
		msg.to.tx.Add(uint64(len(msg.b)))
	}
	clear(out.messages)
	out.messages = out.messages[:0]
}

// post leaves a message for leave to send.
func (m *Model) post(to *peer, b []byte) {
	m.out.messages = append(m.out.messages, outgoing{to, b})
}

// sessionOf is the session that a data message names, nil if there is none.
func (m *Model) sessionOf(b []byte) (*peer, *session) {
	at := m.indices[binary.LittleEndian.Uint32(b[4:])]
	return at.peer, at.session
}

// read sends what the interface has to send, until that is closed.
func (m *Model) read() {
	batch := m.tun.BatchSize()
	bufs, sizes := make([][]byte, batch), make([]int, batch)
	for i := range bufs {
		bufs[i] = make([]byte, headerSize+m.mtu, headerSize+m.mtu+sealSize)
	}
	var out outbox
	for {
		n, err := m.tun.Read(bufs, sizes, headerSize)
		m.enter(&out)
		for i, size := range sizes[:n] {
			to := destination(bufs[i][headerSize : headerSize+size])
			if !to.IsValid() {
				continue
			}
			if p, ok := m.allowed.Lookup(to); ok {
				m.send(p, bufs[i][:headerSize+size])
			}
		}
		m.leave()
		if err != nil && !errors.Is(err, tun.ErrTooManySegments) {
			return
		}
	}
}

// Failures of a receive function, as wireguard-go sees them
// (device/receive.go).
const (
	maxFailures  = 10
	failurePause = time.Second / 3
)

// maxDatagram is the largest that a Bind may hand over: not all are ours.
const maxDatagram = 65535

// receive takes what the bind receives, until that is closed.
func (m *Model) receive(from conn.ReceiveFunc) {
	batch := m.bind.BatchSize()
	bufs, sizes, endpoints := make([][]byte, batch), make([]int, batch), make([]conn.Endpoint, batch)
	for i := range bufs {
		bufs[i] = make([]byte, maxDatagram)
	}
	packets := make([][]byte, 0, batch)
	var out outbox
	for failures := 0; ; {
		n, err := from(bufs, sizes, endpoints)
		if err != nil {
			if failures++; errors.Is(err, net.ErrClosed) || failures > maxFailures || !m.pause(failurePause) {
				return
			}
			continue
		}
		failures, packets = 0, packets[:0]
		m.enter(&out)
		for i, size := range sizes[:n] {
			if packet := m.dispatch(bufs[i][:size]); packet != nil {
				packets = append(packets, bufs[i][:headerSize+len(packet)])
			}
		}
		m.leave()
		if len(packets) == 0 {
			continue
		}
		_, _ = m.tun.Write(packets, headerSize) // fails only when closed
	}
}

// dispatch returns the packet within a message if the host is to get one.
func (m *Model) dispatch(b []byte) []byte {
	if len(b) < dataOverhead {
		return nil
	}
	switch binary.LittleEndian.Uint32(b) {
	case typeInitiation:
		m.receiveInitiation(b)
	case typeResponse:
		m.receiveResponse(b)
	case typeData:
		return m.receiveData(b)
	}
	return nil
}

// pause reports false if the device was closed meanwhile.
func (m *Model) pause(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-m.closing:
		return false
	}
}

// run fires the timers of all peers until Close.
func (m *Model) run() {
	t := time.NewTimer(0)
	defer t.Stop()
	var out outbox
	for {
		m.enter(&out)
		next, some := m.fire()
		m.leave()
		if some {
			t.Reset(next)
		} else {
			t.Stop()
		}
		select {
		case <-t.C:
		case <-m.earlier:
		case <-m.closing:
			return
		}
	}
}

// drain discards the events of the interface, so that it never blocks on them.
func (m *Model) drain() {
	events := m.tun.Events()
	for {
		select {
		case _, open := <-events:
			if !open {
				return
			}
		case <-m.closing:
			return
		}
	}
}
