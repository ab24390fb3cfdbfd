package serverconf

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// StatusFile is the file of the option "status", in which the server lists its connected clients. Scripts and monitoring
// tools parse this file, so meshd reproduces the format of the replaced release, with the same columns and time formats.
type StatusFile struct {
	Path     string        // empty without the option
	Version  int           // the format (status-version), 1 to 3; not the release of OpenVPN
	Interval time.Duration // 0 means that the file is never written

	// The text also depends on these settings of the server.
	release   Version
	transport openvpn.Transport
	ipv4Only  bool
}

// Write writes the status file, if there is one.
func (f StatusFile) Write(clients []openvpn.ClientStatus, now time.Time) error {
	if f.Path == "" || f.Interval == 0 {
		return nil
	}
	w := &statusWriter{file: f}
	if f.Version == 1 {
		w.version1(clients, now)
	} else {
		w.version2(clients, now)
	}
	w.row("END")
	return overwrite(f.Path, w.text)
}

// statusWriter builds the text of the status file, as multi_print_status in multi.c does.
type statusWriter struct {
	file StatusFile
	text []byte
}

func (w *statusWriter) row(fields ...string) {
	separator := ","
	if w.file.Version == 3 {
		separator = "\t"
	}
	w.text = append(append(w.text, strings.Join(fields, separator)...), '\n')
}

// queueLength labels a statistic of OpenVPN for which meshd always writes 0.
const queueLength = "Max bcast/mcast queue length"

func (w *statusWriter) version1(clients []openvpn.ClientStatus, now time.Time) {
	w.row("OpenVPN CLIENT LIST")
	w.row("Updated", w.time(now))
	w.row("Common Name", "Real Address", "Bytes Received", "Bytes Sent", "Connected Since")
	for _, c := range clients {
		w.row(c.Name, w.realAddress(c), decimal(c.Counters.ReceivedBytes), decimal(c.Counters.SentBytes), w.time(c.Since))
	}
	w.row("ROUTING TABLE")
	w.row("Virtual Address", "Common Name", "Real Address", "Last Ref")
	for _, c := range clients {
		for _, route := range routesOf(c) {
			w.row(route, c.Name, w.realAddress(c), w.time(lastHeard(c)))
		}
	}
	w.row("GLOBAL STATS")
	w.row(queueLength, "0")
}

// version2 also writes version 3, which differs only in the separator.
func (w *statusWriter) version2(clients []openvpn.ClientStatus, now time.Time) {
	version := w.file.release
	clientRow := func(fields ...string) {
		if version == V24 { // OpenVPN 2.4 lacks the last column, the cipher
			fields = fields[:len(fields)-1]
		}
		w.row(fields...)
	}
	w.row("TITLE", fmt.Sprintf("OpenVPN %v.0 compatible meshd", version))
	w.row("TIME", w.time(now), unixTime(now))
	clientRow("HEADER", "CLIENT_LIST", "Common Name", "Real Address", "Virtual Address", "Virtual IPv6 Address", "Bytes Received",
		"Bytes Sent", "Connected Since", "Connected Since (time_t)", "Username", "Client ID", "Peer ID", "Data Channel Cipher")
	for _, c := range clients {
		clientRow("CLIENT_LIST", c.Name, w.realAddress(c), addressText(c.Address), addressText(c.Address6),
			decimal(c.Counters.ReceivedBytes), decimal(c.Counters.SentBytes), w.time(c.Since), unixTime(c.Since),
			"UNDEF", decimal(c.ID), decimal(uint64(c.PeerID)), string(c.Cipher))
	}
	w.row("HEADER", "ROUTING_TABLE", "Virtual Address", "Common Name", "Real Address", "Last Ref", "Last Ref (time_t)")
	for _, c := range clients {
		for _, route := range routesOf(c) {
			w.row("ROUTING_TABLE", route, c.Name, w.realAddress(c), w.time(lastHeard(c)), unixTime(lastHeard(c)))
		}
	}
	w.row("GLOBAL_STATS", queueLength, "0")
	if version >= V26 {
		w.row("GLOBAL_STATS", "dco_enabled", "0")
	}
}

func decimal(n uint64) string { return strconv.FormatUint(n, 10) }

func unixTime(t time.Time) string { return strconv.FormatInt(t.Unix(), 10) }

// time formats a time as time_string in otime.c does.
func (w *statusWriter) time(t time.Time) string {
	if w.file.release == V24 {
		return t.Local().Format(time.ANSIC)
	}
	return t.Local().Format(time.DateTime)
}

// lastHeard returns the value of the column "Last Ref": when the client was last heard, or else when it connected.
func lastHeard(c openvpn.ClientStatus) time.Time {
	if c.Heard.IsZero() {
		return c.Since
	}
	return c.Heard
}

// realAddress formats the outer address of a client as mroute_addr_print_ex does. Before 2.7, an IPv6 address has no
// port. From 2.7 on, the address follows the protocol of the server's socket.
func (w *statusWriter) realAddress(c openvpn.ClientStatus) string {
	peer := netip.AddrPortFrom(c.Peer.Addr().Unmap().WithZone(""), c.Peer.Port())
	if w.file.release < V27 {
		if peer.Addr().Is6() {
			return peer.Addr().String()
		}
		return peer.String()
	}
	family := 6
	if w.file.ipv4Only {
		family = 4
	}
	if w.file.transport == openvpn.UDP {
		return fmt.Sprintf("udp%d:%v", family, peer)
	}
	return fmt.Sprintf("tcp%d-server:%v", family, peer)
}

// routesOf returns the entries of a client in the section ROUTING TABLE: its addresses, and the prefixes behind it.
// An IPv4 host and the client's own IPv6 address have no prefix length. Any other IPv6 host has "/128".
func routesOf(c openvpn.ClientStatus) (routes []string) {
	for _, p := range c.Routes {
		if p.IsSingleIP() && (p.Addr().Is4() || p.Addr() == c.Address6) {
			routes = append(routes, p.Addr().String())
		} else {
			routes = append(routes, p.String())
		}
	}
	return routes
}
