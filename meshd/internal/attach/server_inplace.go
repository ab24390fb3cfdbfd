package attach

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// This file has what only a server needs whose server.conf is read in place.

// completeReplacementLocked connects the settings of package conf to the running server.
func (s *server) completeReplacementLocked(r *openvpn.Replacement) (err error) {
	verify := r.Verify
	r.Verify = func(chain []*x509.Certificate) error { return errors.Join(s.refreshCRL(), verify(chain)) }
	r.Direct = s.set.cfg.Unfiltered
	r.Leases, err = s.conf.Server.File.ReadLeases()
	s.readClientsLocked()
	return err
}

// refreshCRL reads a changed CRL within a handshake. As in OpenVPN, an expired or damaged CRL refuses the client.
func (s *server) refreshCRL() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.crl.refresh(&s.conf) // the status warns
	if !slices.Equal(s.crl.lists, s.applied.CRLs) {
		_ = s.updateLocked() // the configuration has been accepted before
	}
	if list := s.crl.expired(); list != nil {
		return fmt.Errorf("the CRL of %q has expired", list.Issuer)
	}
	return s.crl.damage()
}

// readClientsLocked reads the client-config-dir for the ACL and the status, and reports whether it had to. A client gets
// its settings from the file at the time of its connection.
func (s *server) readClientsLocked() bool {
	const maxAge = time.Minute // an edit of a file does not change its directory
	file := s.conf.Server.File
	changed := file.ClientsChanged()
	if changed.Equal(s.clientsChanged) && time.Since(s.clientsRead) < maxAge {
		return false
	}
	s.clients = file.ReadClients()
	s.clientsChanged = changed
	s.clientsRead = time.Now()
	return true
}

// fileWriter writes the status file and the pool file. Only the goroutine of the server uses it.
type fileWriter struct {
	leases              []openvpn.Lease // as last written
	wroteLeases         bool
	statusErr, leaseErr error
}

func (w *fileWriter) writeStatus(file *serverconf.Server, endpoint *openvpn.Server) {
	w.statusErr = file.WriteStatus(endpoint.Status().Clients, time.Now())
}

func (w *fileWriter) writeLeases(file *serverconf.Server, endpoint *openvpn.Server) {
	if leases := endpoint.Leases(); !w.wroteLeases || !slices.Equal(leases, w.leases) {
		w.leaseErr = file.WriteLeases(leases)
		w.leases = leases
		w.wroteLeases = w.leaseErr == nil
	}
}

// writeFiles keeps the errors for the status.
func (s *server) writeFiles(file *serverconf.Server, endpoint *openvpn.Server) {
	s.files.writeStatus(file, endpoint)
	s.files.writeLeases(file, endpoint)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writeErrors = []error{s.files.statusErr, s.files.leaseErr}
}

// hostAttachmentLocked announces the pool, and a further prefix while a client has a part of that prefix.
func (s *server) hostAttachmentLocked() (overlay.Attachment, []overlay.Route) {
	file := s.conf.Server.File
	clients := s.assignedLocked()
	here := file.Pool.Subnets()
	for _, c := range clients {
		here = append(here, c.Routes...)
	}
	var routes []overlay.Route
	for _, p := range s.conf.Prefixes {
		if slices.ContainsFunc(here, p.Overlaps) || slices.ContainsFunc(file.Local(), p.Contains) {
			routes = append(routes, overlay.Route{Prefix: p, Priority: s.conf.Priority})
		}
	}
	return overlay.Attachment{
		Interface: s.device, MTU: file.MTU, Local: file.Local(), HostTunnel: &file.Interface, Certificates: s.claimsLocked(clients),
	}, routes
}

// claimsLocked is certificatesLocked for a server whose files may give one address to several names. A connected client wins.
func (s *server) claimsLocked(connected []openvpn.ClientStatus) map[string][]netip.Prefix {
	out := make(map[string][]netip.Prefix)
	taken := make(map[netip.Prefix]bool)
	for _, c := range connected {
		name := serverconf.FileName(c.Name)
		for _, p := range c.Routes {
			out[name] = append(out[name], p)
			taken[p] = true
		}
	}
	claim := func(name string, prefixes []netip.Prefix) {
		for _, p := range prefixes {
			if !taken[p] {
				out[name] = append(out[name], p)
			}
		}
	}
	for name, fixed := range s.clients.Fixed {
		claim(name, fixed)
	}
	for _, l := range s.endpoint.Leases() {
		claim(serverconf.FileName(l.Name), openvpn.ClientConfig{Address: l.Address, Address6: l.Address6}.Fixed())
	}
	for _, prefixes := range out {
		slices.SortFunc(prefixes, netip.Prefix.Compare)
	}
	return out
}
