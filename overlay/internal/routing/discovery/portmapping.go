package discovery

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/host/portmap"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// mappingWait bounds AwaitMapping. A router that ignores PCP, NAT-PMP and UPnP takes 6 s to time out.
const mappingWait = 7 * time.Second

// Mapper has the methods of portmap.Mapper. As an interface, it keeps UPnP out of the programs that map no port.
type Mapper interface {
	Run(context.Context) error
	State() portmap.State
	Settled() <-chan struct{}
}

// NewPortMapper is portmap.New, for Config.NewMapper.
func NewPortMapper(cfg portmap.Config) Mapper { return portmap.New(cfg) }

// newMapper returns the client that asks the NAT router to forward this gateway's UDP port. It returns nil unless port
// mapping is configured and the socket is that of a managed host.
func (s *Service) newMapper() Mapper {
	if s.cfg.NewMapper == nil || !s.cfg.Host.Managed() || s.cfg.Virtual {
		return nil
	}
	// The nonce is secret and the same in every run, or the router would refuse to renew the last run's mapping.
	mac := hmac.New(sha256.New, s.cfg.Self.Keys.Link.Bytes())
	mac.Write([]byte("planetmesh port mapping"))
	return s.cfg.NewMapper(portmap.Config{
		Port: s.port, Nonce: [12]byte(mac.Sum(nil)), Route: s.defaultRoute4,
		Changed: s.cfg.Listener.EndpointsChanged, Count: s.cfg.Report.Count, Logger: s.cfg.Report.Log,
	})
}

// RunPortMapping keeps the port mapped on the router. It returns at once without port mapping.
func (s *Service) RunPortMapping(ctx context.Context) error {
	if s.mapper == nil {
		return nil
	}
	return s.mapper.Run(ctx)
}

// Mapping returns the state of the port mapping, or false without port mapping.
func (s *Service) Mapping() (portmap.State, bool) {
	if s.mapper == nil {
		return portmap.State{}, false
	}
	return s.mapper.State(), true
}

// AwaitMapping waits for the router's first answer, so that a ticket made right after the start has the address.
func (s *Service) AwaitMapping(stopped <-chan struct{}) {
	if s.mapper == nil {
		return
	}
	select {
	case <-s.mapper.Settled():
	case <-stopped:
	case <-time.After(mappingWait):
	}
}

// mapped returns the external address of the mapping, if there is one.
func (s *Service) mapped() []netip.AddrPort {
	if m, ok := s.Mapping(); ok && m.External.IsValid() {
		return []netip.AddrPort{m.External}
	}
	return nil
}

// defaultRoute4 returns the next hop of the underlay's IPv4 default route, and this host's source address towards that
// next hop. Without a next hop, the source address is that of packets to the internet.
func (s *Service) defaultRoute4() (r portmap.Route) {
	to := hostnet.Outside[0] // an IPv4 address of the internet
	if routes := s.cfg.Host.Facts().BypassTo(cidr.Host(to)); len(routes) > 0 && routes[0].Via.Is4() {
		r.Gateway = routes[0].Via
		to = r.Gateway
	}
	if from := sourcesTo(to); len(from) > 0 {
		r.Local = from[0]
	}
	return r
}
