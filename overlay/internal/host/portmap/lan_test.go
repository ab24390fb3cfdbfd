package portmap

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

var (
	router   = netip.MustParseAddr("192.168.1.1")
	self     = netip.MustParseAddr("192.168.1.2")
	stranger = netip.MustParseAddr("192.168.1.66")
	atHome   = Route{Gateway: router, Local: self}
	wanted   = netip.MustParseAddrPort("0.0.0.0:17946")
)

// lan is a network in memory: nothing of a test leaves this process. The zero value has nobody in it.
type lan struct {
	udp  func(to netip.AddrPort, question []byte) []datagram // what comes back
	http map[string]http.Handler                             // by address and port

	mu     sync.Mutex // guards all below
	dialed []string
	counts map[string]int
}

type datagram struct {
	from netip.AddrPort
	b    []byte
}

func (l *lan) count(reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.counts == nil {
		l.counts = make(map[string]int)
	}
	l.counts[reason]++
}

func (l *lan) ListenPacket(context.Context, string, string) (net.PacketConn, error) {
	return &socket{lan: l, inbox: make(chan datagram, 16)}, nil
}

// Dial connects to a server that answers one question.
func (l *lan) Dial(_ context.Context, _, address string) (net.Conn, error) {
	l.mu.Lock()
	l.dialed = append(l.dialed, address)
	l.mu.Unlock()
	handler := l.http[address]
	if handler == nil {
		return nil, errors.New("nobody listens there")
	}
	near, far := net.Pipe()
	go func() { // ends with the question, or with the connection
		defer far.Close()
		r, err := http.ReadRequest(bufio.NewReader(far))
		if err != nil {
			return
		}
		answer := httptest.NewRecorder()
		handler.ServeHTTP(answer, r)
		_ = answer.Result().Write(far) // who asked may have enough
	}()
	return near, nil
}

// socket is a UDP socket in a lan. A deadline holds for what is read after it is set.
type socket struct {
	net.PacketConn
	lan   *lan
	inbox chan datagram
	mu    sync.Mutex // guards until
	until time.Time
}

func (s *socket) WriteTo(b []byte, to net.Addr) (int, error) {
	if s.lan.udp != nil {
		for _, d := range s.lan.udp(to.(*net.UDPAddr).AddrPort(), b) {
			s.inbox <- d
		}
	}
	return len(b), nil
}

func (s *socket) ReadFrom(b []byte) (int, net.Addr, error) {
	s.mu.Lock()
	until := s.until
	s.mu.Unlock()
	select {
	case d := <-s.inbox:
		return copy(b, d.b), net.UDPAddrFromAddrPort(d.from), nil
	case <-time.After(time.Until(until)):
		return 0, nil, os.ErrDeadlineExceeded
	}
}

func (s *socket) SetReadDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.until = t
	return nil
}
func (s *socket) SetDeadline(t time.Time) error { return s.SetReadDeadline(t) }
func (s *socket) Close() error                  { return nil }

// igd is the UPnP side of a router. The zero value forwards nothing yet.
type igd struct {
	location    string // of the description, "" for where it is
	description string // "" for a proper one
	permanent   bool   // it knows no leases

	mu      sync.Mutex            // guards entries
	entries map[string]igdMapping // by outer port
}

type igdMapping struct{ internal, client, name, seconds string }

const igdAddress = "192.168.1.1:5000"

// igdDescription has places for a base and the URL of the service.
const igdDescription = `<?xml version="1.0" encoding="ISO-8859-1"?><root xmlns="urn:schemas-upnp-org:device-1-0">%s<device>
<deviceType>urn:schemas-upnp-org:device:InternetGatewayDevice:1</deviceType><deviceList><device><serviceList><service>
<serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType><controlURL>%s</controlURL>
</service></serviceList></device></deviceList></device></root>`

// search answers as the router does.
func (g *igd) search(to netip.AddrPort, _ []byte) []datagram {
	if to != netip.AddrPortFrom(router, ssdpPort) {
		return nil
	}
	location := g.location
	if location == "" {
		location = "http://" + igdAddress + "/desc.xml"
	}
	return []datagram{{to, []byte("HTTP/1.1 200 OK\r\nST: " + upnpDevice + "\r\nLOCATION: " + location + "\r\n\r\n")}}
}

var argument = regexp.MustCompile(`<(New\w+)>([^<]*)</`)

func (g *igd) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet {
		if g.description == "" {
			g.description = fmt.Sprintf(igdDescription, "", "/control")
		}
		fmt.Fprint(w, g.description)
		return
	}
	var body strings.Builder
	_ = r.Write(&body) // into memory
	args := make(map[string]string)
	for _, m := range argument.FindAllStringSubmatch(body.String(), -1) {
		args[m[1]] = m[2]
	}
	_, action, _ := strings.Cut(strings.Trim(r.Header.Get("SOAPACTION"), `"`), "#")
	answer, fault := g.act(action, args)
	const envelope = `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/" s:encodingStyle="http://schemas.xmlsoap.org/soap/encoding/"><s:Body>%s</s:Body></s:Envelope>`
	if fault != 0 {
		w.WriteHeader(http.StatusInternalServerError)
		fmt.Fprintf(w, envelope, fmt.Sprintf(`<s:Fault><detail><UPnPError><errorCode>%d</errorCode></UPnPError></detail></s:Fault>`, fault))
		return
	}
	fmt.Fprintf(w, envelope, fmt.Sprintf(`<u:%sResponse xmlns:u="urn:schemas-upnp-org:service:WANIPConnection:1">%s</u:%sResponse>`, action, answer, action))
}

func (g *igd) act(action string, args map[string]string) (answer string, fault int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	port := args["NewExternalPort"]
	e, there := g.entries[port]
	switch action {
	case "GetExternalIPAddress":
		return "<NewExternalIPAddress>25.0.0.1</NewExternalIPAddress>", 0
	case "GetSpecificPortMappingEntry":
		if !there {
			return "", 714
		}
		return fmt.Sprintf("<NewInternalPort>%s</NewInternalPort><NewInternalClient>%s</NewInternalClient><NewEnabled>1</NewEnabled>"+
			"<NewPortMappingDescription>%s</NewPortMappingDescription><NewLeaseDuration>%s</NewLeaseDuration>", e.internal, e.client, e.name, e.seconds), 0
	case "AddPortMapping":
		if g.permanent && args["NewLeaseDuration"] != "0" {
			return "", upnpOnlyPermanent
		}
		if g.entries == nil {
			g.entries = make(map[string]igdMapping)
		}
		g.entries[port] = igdMapping{args["NewInternalPort"], args["NewInternalClient"], args["NewPortMappingDescription"], args["NewLeaseDuration"]}
	case "DeletePortMapping":
		delete(g.entries, port)
	}
	return "", 0
}

// asksOnlyTheRouter checks that nobody else was connected to.
func (l *lan) asksOnlyTheRouter(t *testing.T) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.ContainsFunc(l.dialed, func(a string) bool { return !strings.HasPrefix(a, router.String()+":") }) {
		t.Errorf("connected to %q, want the router alone", l.dialed)
	}
}
