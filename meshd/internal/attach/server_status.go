package attach

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// status returns one row for the server with its totals, and one row for each connected client. It ends with a row for
// each configured client that has prefixes and is connected to no gateway of the site.
func (s *server) status() []Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	// base has the fields that the rows of all clients share, and own is the row of the server.
	base := Status{
		Interface: s.device, Mode: ModeClient, Transport: s.conf.Transport.String(), Priority: s.conf.Priority,
		State: StateDown, Since: s.since,
	}
	pool := s.conf.Server.Pool
	own := base
	own.Name = s.name
	own.Mode = ModeServer
	own.Prefixes = []netip.Prefix{}
	if pool.Subnet.IsValid() { // the subnet is invalid if server.conf cannot be read
		own.Prefixes = pool.Subnets()
	}
	own.InPlace = s.conf.InPlace()
	own.MeshRoutes = s.conf.JoinsMesh()
	// A fault is a reason why no client can connect.
	fault := own.setCertificates(s.conf.CheckCertificates(s.crl.lists, time.Now()))
	if err := s.crl.damage(); fault == "" && err != nil && s.conf.Server.StrictCRL {
		fault = err.Error()
	}
	if s.endpoint == nil {
		own.LastError = s.lost.Error()
		return []Status{own}
	}
	current := s.endpoint.Status()
	elsewhere := s.set.cfg.Mesh.AttachedElsewhere() // the attached prefixes of the site's other gateways; true if connected
	own.State = StateUp
	own.Local = current.Local
	own.add(current.Counters)
	own.LastError = s.crl.problem()
	own.Findings = append(own.Findings, s.findingsLocked(current)...)
	if fault != "" {
		own.State = StateDown
		own.LastError = "no client can connect, because " + fault
	} else if conflict := s.poolConflictLocked(current.Clients, elsewhere); conflict != "" {
		own.LastError = conflict
	}
	out := []Status{own}
	absent := maps.Clone(s.applied.Clients) // the configured clients; the loop removes those that are connected here
	lackingRoutes := s.endpoint.RoutersLackingRoutes()
	for _, c := range current.Clients {
		row := s.clientStatusLocked(base, c)
		row.LacksRoutes = slices.Contains(lackingRoutes, c.ID)
		out = append(out, row)
		delete(absent, c.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(absent)) {
		c := absent[name]
		connectedElsewhere := slices.ContainsFunc(c.Prefixes, func(p netip.Prefix) bool { return elsewhere[p] })
		if len(c.Prefixes) > 0 && !c.Disabled && !connectedElsewhere {
			base.Name = s.name + "/" + name
			base.Prefixes = c.Prefixes
			out = append(out, base)
		}
	}
	return out
}

// poolConflictLocked returns a warning if another gateway of the site may assign the same addresses as this server, or
// else "". elsewhere is true for the prefixes that are in use at the site's other gateways.
//
// Two servers may share a pool if each has its own range of dynamic addresses, or if the clients have fixed addresses.
// Without SharesPool, a server must not share a pool if it announces prefixes.
func (s *server) poolConflictLocked(clients []openvpn.ClientStatus, elsewhere map[netip.Prefix]bool) string {
	pool := s.conf.Server.Pool
	if !elsewhere[pool.Subnet] {
		return ""
	}
	if !s.conf.Server.SharesPool {
		if len(s.conf.Prefixes) > 0 {
			return "another gateway of this site announces the same pool; give each server its own subnet"
		}
		return ""
	}
	isDynamic := func(c openvpn.ClientStatus) bool { return !s.applied.Clients[c.Name].Address.IsValid() }
	isElsewhere := func(p netip.Prefix) bool { return elsewhere[p] }
	sharesRange := pool.Range() == nil || slices.ContainsFunc(pool.Range(), isElsewhere) // nil means the whole pool
	if sharesRange && slices.ContainsFunc(clients, isDynamic) {
		return `another gateway of this site has clients with the same pool; give each gateway its own "range"`
	}
	return ""
}

// A server warns of handshakes that do not succeed when there are at least unfinishedCount such handshakes, and the
// first of them is older than unfinishedAge.
const (
	unfinishedCount = 2
	unfinishedAge   = 10 * time.Second
)

// findingsLocked returns the warnings about unfinished handshakes, files that cannot be written, and refused files in
// the client-config-dir.
func (s *server) findingsLocked(current openvpn.ServerStatus) (found []core.Finding) {
	if u := current.Unfinished; u.Count >= unfinishedCount && time.Since(u.Since) > unfinishedAge {
		f := core.Finding{
			Check: check.OpenVPNHandshake,
			Cause: fmt.Sprintf("%d handshakes have begun since %s, and none has succeeded", u.Count, u.Since.Format(time.TimeOnly)),
			Fix:   "compare the keys and certificates of a client with those of the server; see the log of that client, and meshd events",
		}
		if u.LastError != "" {
			f.Cause += "; the last failure was with " + u.LastError
		}
		found = append(found, f)
	}
	for _, err := range s.writeErrors {
		if err != nil {
			found = append(found, core.Finding{
				Check: check.OpenVPNFiles, Cause: "a file of the server is out of date: " + err.Error(),
				Fix: writeFix(err),
			})
		}
	}
	if refusals := s.clients.Refusals; len(refusals) > 0 {
		found = append(found, core.Finding{
			Check: check.OpenVPNClients, Cause: "a client is refused because of " + refusals[0].Error(),
			Fix: "correct the file; meshd check lists all such lines",
		})
	}
	return found
}

// writeFix returns the fix for an error of the status file or the pool file.
func writeFix(err error) string {
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return "free space on the file system of that file"
	case errors.Is(err, fs.ErrNotExist):
		return "create the directory"
	}
	return "make the file writable; under systemd, add the directory to ReadWritePaths= in a drop-in of meshd.service"
}

// clientStatusLocked completes row, which has the fields that all clients share, with the state of a connected client.
func (s *server) clientStatusLocked(row Status, c openvpn.ClientStatus) Status {
	row.Name = s.name + "/" + c.Name
	// With duplicate-cn, several clients may have one name, and the address tells their rows apart.
	// The endpoint admits only one client for a name that has prefixes in its settings.
	if s.conf.Server.DuplicateCN && len(s.applied.Clients[c.Name].Prefixes) == 0 {
		row.Name += "/" + c.Address.String()
	}
	row.State = StateConnecting
	if c.State == openvpn.StateUp {
		row.State = StateUp
	}
	row.Prefixes = openvpn.ClientConfig{Address: c.Address, Address6: c.Address6, Prefixes: c.Prefixes}.Fixed()
	row.setConnection(c.Status)
	row.add(c.Counters)
	return row
}

// withoutMovedClients removes the clients that are down at one server because they are connected to another server.
func withoutMovedClients(all []Status) []Status {
	up := make(map[netip.Prefix]bool) // the prefixes of the rows that are up
	for _, s := range all {
		for _, p := range s.Prefixes {
			up[p] = up[p] || s.State == StateUp
		}
	}
	return slices.DeleteFunc(all, func(s Status) bool {
		isAbsentClient := s.Mode == ModeClient && s.State == StateDown // such a row always has a prefix
		return isAbsentClient && up[s.Prefixes[0]]
	})
}
