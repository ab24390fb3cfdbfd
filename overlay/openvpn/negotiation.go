package openvpn

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// negotiate is the goroutine of one key. It runs the TLS handshake over the key's reliable stream of control packets,
// exchanges the key messages, and installs the data key. It then reads control texts until the key is closed.
func (c *tlsChannel) negotiate(s *session, k *key) {
	conn, err := c.negotiator.handshake(c.ctx, k)
	if err == nil {
		err = c.exchange(s, k, conn)
	}
	if err == nil {
		c.negotiator.negotiated(nil)
		err = c.readTexts(conn, k.id == 0)
		c.link.endpoint.log.Debug("control channel of a key ended", "err", err)
		return
	}
	c.failed(s, k, err)
}

// exchange sends and reads the key messages, and installs the keys. The TLS client sends first.
func (c *tlsChannel) exchange(s *session, k *key, conn *tls.Conn) error {
	info := ""
	if !c.cfg.silent {
		info = c.ours.encode()
	}
	ours := newKeyMessage(c.options, info)
	if c.cfg.Role == TLSClient {
		if _, err := conn.Write(ours.encode(TLSClient)); err != nil {
			return err
		}
		theirs, err := readKeyMessage(conn, TLSServer)
		if err != nil {
			return err
		}
		return c.install(s, k, conn, &ours, &theirs, nil)
	}
	theirs, err := readKeyMessage(conn, TLSClient)
	if err != nil {
		return err
	}
	answer := func() error {
		_, err := conn.Write(ours.encode(TLSServer))
		return err
	}
	err = c.install(s, k, conn, &ours, &theirs, answer)
	// A statedRefusal has a control text that tells the peer why this side refuses it, such as AUTH_FAILED.
	refusal, isStated := errors.AsType[*statedRefusal](err)
	if !isStated {
		return err
	}
	// The text of the refusal must come after our key message. If sending fails, the peer times out.
	if answer() == nil && k.awaitAcks(exitTimeout) == nil {
		_, _ = conn.Write([]byte(refusal.text + "\x00"))
		_ = k.awaitAcks(exitTimeout)
	}
	return err
}

// readKeyMessage reads the key message of a sender in that role. It discards any further bytes of the last read, because
// a conforming peer sends nothing directly after the message.
func readKeyMessage(conn *tls.Conn, role Role) (keyMessage, error) {
	buf := make([]byte, 0, maxKeyMessage)
	for {
		if len(buf) == cap(buf) {
			return keyMessage{}, ReasonMalformed
		}
		n, err := conn.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+n]
		if err != nil {
			return keyMessage{}, err
		}
		m, _, err := parseKeyMessage(role, buf)
		if !errors.Is(err, errIncomplete) {
			return m, err
		}
	}
}

// maxText bounds a control text.
const maxText = 1024

// readTexts acts on the peer's control texts until the connection ends. It ignores unknown texts.
// isFirst says that the connection is the first of its session, in which InPlace.Pulled gets the peer's options.
func (c *tlsChannel) readTexts(conn *tls.Conn, isFirst bool) error {
	var requests sync.WaitGroup
	defer requests.Wait()
	requesting, stopRequests := context.WithCancel(c.ctx)
	defer stopRequests()
	inPlace := c.link.endpoint.cfg.InPlace
	pulls := isFirst && inPlace != nil && inPlace.Pulled != nil
	if pulls {
		requests.Go(func() { requestOptions(requesting, conn) })
	}
	var texts textReader
	var pulled pulledOptions
	buf := make([]byte, maxText)
	for {
		n, err := conn.Read(buf)
		for _, text := range texts.read(buf[:n]) {
			switch words := strings.Split(text, ","); {
			case text == "EXIT":
				c.link.end(errPeerExit)
			case text == "PUSH_REQUEST":
				if reply := c.negotiator.pushRequested(); reply != "" {
					_, _ = conn.Write([]byte(reply + "\x00")) // after an error, the next Read fails too
				}
			case words[0] == pushReply && pulls:
				stopRequests()
				if options, complete := pulled.add(words[1:]); complete {
					inPlace.Pulled(options)
				}
			}
		}
		if err != nil {
			return err
		}
	}
}

// maxPulled bounds the options of one reply. OpenVPN has no limit, but its users push hundreds of routes at most.
const maxPulled = 1 << 14

// pulledOptions joins the texts of one reply. Each text but the last ends with "push-continuation 2"; see pushReplies.
type pulledOptions []string

// add takes the options of one text, and returns those of the whole reply after its last text. A reply with more than
// maxPulled options ends early, with "push-continuation 2" as its last option.
func (p *pulledOptions) add(options []string) (all []string, complete bool) {
	const more, last = "push-continuation 2", "push-continuation 1"
	if len(*p) > maxPulled {
		return nil, false
	}
	continues := slices.Contains(options, more)
	*p = append(*p, slices.DeleteFunc(options, func(o string) bool { return o == more || o == last })...)
	switch {
	case len(*p) > maxPulled:
		return append(slices.Clone(*p), more), true
	case continues:
		return nil, false
	}
	all = *p
	*p = nil
	return all, true
}

// textReader splits a stream into control texts, each of which ends with a NUL. It skips a text that exceeds maxText.
type textReader struct {
	text []byte // the current text so far
	skip bool   // the current text is too long
}

// read takes a part of the stream and returns the texts that end in that part.
func (r *textReader) read(part []byte) (found []string) {
	for _, b := range part {
		switch {
		case b == 0:
			if !r.skip {
				found = append(found, string(r.text))
			}
			r.text, r.skip = r.text[:0], false
		case len(r.text) == maxText:
			r.skip = true
		default:
			r.text = append(r.text, b)
		}
	}
	return found
}

// attemptReason returns the Reason under which a failed negotiation is counted.
func attemptReason(err error) Reason {
	if r := Reason(0); errors.As(err, &r) {
		return r
	}
	var cert *certificateError
	if errors.As(err, &cert) || certificateAlert(err) {
		return ReasonCertificate
	}
	return ReasonTLS
}

// certificateAlert reports whether err is a TLS alert with which the peer refuses our certificate (RFC 8446, section 6).
// crypto/tls does not export the type of alerts, so the number is read by reflection.
func certificateAlert(err error) bool {
	var op *net.OpError
	if !errors.As(err, &op) || op.Op != "remote error" {
		return false
	}
	alert := reflect.ValueOf(op.Err)
	if alert.Kind() != reflect.Uint8 {
		return false
	}
	n := alert.Uint()
	const badCertificate, certificateUnknown, unknownCA, certificateRequired = 42, 46, 48, 116
	aboutCertificate := n >= badCertificate && n <= certificateUnknown // also unsupported, revoked and expired
	return aboutCertificate || n == unknownCA || n == certificateRequired
}
