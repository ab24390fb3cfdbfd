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

// This file has the code for a server in place, which runs from an existing server.conf and behaves like OpenVPN.

// completeReplacementLocked adds to r what only the running server can supply: the check of the current CRL, the
// ACL's Unfiltered, and the leases from the pool file. It also reads the client-config-dir.
func (s *server) completeReplacementLocked(r *openvpn.Replacement) (err error) {
	verify := r.Verify
	r.Verify = func(chain []*x509.Certificate) error { return errors.Join(s.refreshCRL(), verify(chain)) }
	r.Direct = s.set.cfg.Unfiltered
	r.Leases, err = s.conf.Server.File.ReadLeases()
	s.readClientsLocked()
	return err
}

// refreshCRL runs during each handshake, and reads the CRL if it has changed. As in OpenVPN, an expired or damaged CRL
// is an error, which refuses the client.
func (s *server) refreshCRL() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.crl.refresh(&s.conf) // the status shows the error
	if !slices.Equal(s.crl.lists, s.applied.CRLs) {
		_ = s.updateLocked() // the configuration has been accepted before
	}
	if list := s.crl.expired(); list != nil {
		return fmt.Errorf("the CRL of %q has expired", list.Issuer)
	}
	return s.crl.damage()
}

// readClientsLocked reads the client-config-dir if the directory has changed or the last read is older than maxAge, and
// reports whether it has read the directory. The result serves only the ACL and the status. A client gets its settings
// from its file at the time of its connection.
func (s *server) readClientsLocked() bool {
	const maxAge = time.Minute // an edit of a file does not change the modification time of the directory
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

// writeFiles writes the status file and the pool file, and keeps the errors for the status of the server.
func (s *server) writeFiles(file *serverconf.Server, endpoint *openvpn.Server) {
	s.files.writeStatus(file, endpoint)
	s.files.writeLeases(file, endpoint)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writeErrors = []error{s.files.statusErr, s.files.leaseErr}
}

// hostAttachmentLocked is attachment for a server in place, whose packets the host routes. It returns the routes for
// the configured prefixes that overlap the pool or a route of a connected client, or that contain an address of the server.
func (s *server) hostAttachmentLocked() (overlay.Attachment, []overlay.Route) {
	file := s.conf.Server.File
	clients := s.assignedLocked()
	inUse := file.Pool.Subnets()
	for _, c := range clients {
		inUse = append(inUse, c.Routes...)
	}
	var routes []overlay.Route
	for _, p := range s.conf.Prefixes {
		if slices.ContainsFunc(inUse, p.Overlaps) || slices.ContainsFunc(file.Local(), p.Contains) {
			routes = append(routes, overlay.Route{Prefix: p, Priority: s.conf.Priority})
		}
	}
	return overlay.Attachment{
		Interface: s.device, MTU: file.MTU, Local: file.Local(), HostTunnel: &file.Interface,
		Certificates: s.hostCertificatesLocked(clients),
	}, routes
}

// hostCertificatesLocked returns overlay.Attachment.Certificates for a server in place. The files of such a server may
// give one address to several names. If a connected client has that address, only the name of that client gets it.
func (s *server) hostCertificatesLocked(connected []openvpn.ClientStatus) map[string][]netip.Prefix {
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
