package conf

import (
	"net/netip"
	"os"
	"strconv"
	"strings"
)

// Metrics is where the Prometheus metrics and the status page are served. The zero value means nowhere.
type Metrics struct {
	Loopback netip.Addr // the address of the listener; the zero value means the overlay address
	Port     uint16
}

// WantMetrics describes what ParseMetrics reads.
const WantMetrics = "a port on loopback, such as 9946 or [::1]:9946, or on the overlay address, such as overlay:9946; " +
	"other addresses are refused because the listener has no authentication"

// ParseMetrics reads PORT or ADDRESS:PORT on loopback, or overlay:PORT.
func ParseMetrics(text string) (Metrics, error) {
	if rest, ok := strings.CutPrefix(text, "overlay:"); ok {
		port, err := portNumber(rest)
		return Metrics{Port: port}, err
	}
	addr, err := ParseListen(text)
	if err != nil || !addr.Addr().IsLoopback() || addr.Addr().Zone() != "" {
		return Metrics{}, os.ErrInvalid
	}
	return Metrics{Loopback: addr.Addr(), Port: addr.Port()}, nil
}

// OnOverlay reports whether the listener is on the overlay address.
func (m Metrics) OnOverlay() bool { return m.Port != 0 && !m.Loopback.IsValid() }

// String returns what ParseMetrics reads.
func (m Metrics) String() string {
	if m.OnOverlay() {
		return "overlay:" + strconv.Itoa(int(m.Port))
	}
	return netip.AddrPortFrom(m.Loopback, m.Port).String()
}
