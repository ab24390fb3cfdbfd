package smoketest

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// How long a server may take: over UDP a question is asked again, because a
// packet may be lost.
const (
	dnsTries = 3
	dnsOnce  = 1500 * time.Millisecond
	dnsTCP   = 4 * time.Second
)

// try asks over UDP and TCP.
func (d *DNS) try(ctx context.Context) []Fault {
	var (
		wg   sync.WaitGroup
		errs [2]error
	)
	wg.Go(func() {
		for range dnsTries {
			if errs[0] = d.ask(ctx, "udp", dnsOnce); errs[0] == nil || ctx.Err() != nil {
				return
			}
		}
	})
	wg.Go(func() { errs[1] = d.ask(ctx, "tcp", dnsTCP) })
	wg.Wait()
	var out []Fault
	for i, network := range []string{"UDP", "TCP"} {
		if errs[i] != nil {
			out = append(out, Fault{What: WhatDNS, Text: fmt.Sprintf("%s of %s over %s: %v", d.Name, d.Server, network, errs[i])})
		}
	}
	return out
}

// ask asks once.
func (d *DNS) ask(ctx context.Context, network string, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	c, err := new(net.Dialer).DialContext(ctx, network, d.Server.String())
	if err != nil {
		return err
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	var random [2]byte
	rand.Read(random[:])
	id := binary.BigEndian.Uint16(random[:])
	question, err := d.question(id)
	if err != nil {
		return err
	}
	read := readDatagram
	if network == "tcp" {
		question = append(binary.BigEndian.AppendUint16(nil, uint16(len(question))), question...) // RFC 1035, section 4.2.2
		read = readFramed
	}
	if _, err := c.Write(question); err != nil {
		return err
	}
	for {
		text, err := read(c)
		if err != nil {
			return err
		}
		got, err := d.answer(text, id)
		if errors.Is(err, errOther) && network == "udp" {
			continue // a response to an earlier query, or to another client
		}
		if err == nil && (len(got) != 1 || got[0] != d.Want) {
			err = fmt.Errorf("the answer is %v, want %v", got, d.Want)
		}
		return err
	}
}

func readDatagram(c net.Conn) ([]byte, error) {
	b := make([]byte, 4096)
	n, err := c.Read(b)
	return b[:n], err
}

func readFramed(c net.Conn) ([]byte, error) {
	var length [2]byte
	if _, err := io.ReadFull(c, length[:]); err != nil {
		return nil, err
	}
	b := make([]byte, binary.BigEndian.Uint16(length[:]))
	_, err := io.ReadFull(c, b)
	return b, err
}

// kind is that of the answer.
func (d *DNS) kind() dnsmessage.Type {
	if d.Want.Is4() {
		return dnsmessage.TypeA
	}
	return dnsmessage.TypeAAAA
}

func (d *DNS) question(id uint16) ([]byte, error) {
	name, err := dnsmessage.NewName(d.Name)
	if err != nil {
		return nil, err
	}
	b := dnsmessage.NewBuilder(nil, dnsmessage.Header{ID: id, RecursionDesired: true})
	err = b.StartQuestions()
	if err == nil {
		err = b.Question(dnsmessage.Question{Name: name, Type: d.kind(), Class: dnsmessage.ClassINET})
	}
	if err != nil {
		return nil, err
	}
	return b.Finish()
}

// errOther is the error of a message that does not belong to the question.
var errOther = errors.New("the answer does not match the query")

// answer returns the addresses in a message.
func (d *DNS) answer(text []byte, id uint16) ([]netip.Addr, error) {
	var p dnsmessage.Parser
	h, err := p.Start(text)
	if err != nil || h.ID != id || !h.Response {
		return nil, errOther
	}
	if h.RCode != dnsmessage.RCodeSuccess {
		return nil, fmt.Errorf("the server returns %v", h.RCode)
	}
	if err := p.SkipAllQuestions(); err != nil {
		return nil, err
	}
	var out []netip.Addr
	for {
		r, err := p.Answer()
		if errors.Is(err, dnsmessage.ErrSectionDone) {
			return out, nil
		}
		if err != nil {
			return nil, err
		}
		switch body := r.Body.(type) {
		case *dnsmessage.AResource:
			out = append(out, netip.AddrFrom4(body.A))
		case *dnsmessage.AAAAResource:
			out = append(out, netip.AddrFrom16(body.AAAA))
		}
	}
}
