package attach

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// A server in place replaces an OpenVPN process. It runs from the existing server.conf, and uses the files that this
// configuration names as OpenVPN does. It reads the certificate revocation list (CRL) at each handshake, and the settings
// of each client from the client-config-dir. It writes the status file, which lists the connected clients, and the pool
// file (ifconfig-pool-persist), which has the leases.

// completeReplacementLocked completes r, the endpoint's settings for a server in place, with what only the running server
// can supply. That is the check of the current CRL, the ACL's decision whether packets between two clients may bypass the
// kernel, and the leases from the pool file. It also reads the client-config-dir.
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
	// The endpoint gets new lists at once, and not at the next poll.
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
	wroteLeases         bool            // the last write of the pool file has succeeded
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

// hostAttachmentLocked implements link.attachment for a server in place, whose packets the host routes. It returns the
// interface, and a route for each configured prefix that is in use. A prefix is in use if it overlaps the pool or a route
// of a connected client, or if it contains an address of the server.
func (s *server) hostAttachmentLocked() (core.Attachment, []core.Route) {
	file := s.conf.Server.File
	clients := s.assignedLocked()
	inUse := file.Pool.Subnets()
	for _, c := range clients {
		inUse = append(inUse, c.Routes...)
	}
	var routes []core.Route
	for _, p := range s.conf.Prefixes {
		if slices.ContainsFunc(inUse, p.Overlaps) || slices.ContainsFunc(file.Local(), p.Contains) {
			routes = append(routes, core.Route{Prefix: p, Priority: s.conf.Priority})
		}
	}
	return core.Attachment{
		Interface: s.device, MTU: file.MTU, Local: file.Local(), HostTunnel: &file.Interface,
		Certificates: s.hostCertificatesLocked(clients),
	}, routes
}

// hostCertificatesLocked returns the addresses of each certificate's common name, for the ACL. The names are spelled like
// the files in the client-config-dir. The result also has the fixed and the leased addresses of absent clients.
//
// The files of a server in place may give one address to several names. If a connected client has that address, only the
// name of that client gets it.
func (s *server) hostCertificatesLocked(connected []openvpn.ClientStatus) map[string][]netip.Prefix {
	out := make(map[string][]netip.Prefix)
	taken := make(map[netip.Prefix]bool) // the addresses and prefixes of the connected clients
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
	// A stable order lets the Set see that nothing has changed.
	for _, prefixes := range out {
		slices.SortFunc(prefixes, netip.Prefix.Compare)
	}
	return out
}
