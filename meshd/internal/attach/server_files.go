package attach

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// save writes the files that the description of the server names: the leases in the state directory, the pool file and the
// status file. It keeps the errors of the last two for the status. Only the goroutine of the server calls it.
func (s *server) save(endpoint *openvpn.Server) {
	c := s.spec().openVPN.Server
	leases := endpoint.Leases()
	if c.StoresLeases {
		if err := s.leases.save(leases); err != nil {
			s.set.log.Warn("addresses of clients are not stored", "attachment", s.name, "err", err)
		}
	}
	statusErr := c.StatusFile.Write(endpoint.Status().Clients, time.Now())
	var poolErr error
	if !s.wrotePool || !slices.Equal(leases, s.pooled) {
		poolErr = c.PoolFile.Write(leases)
		s.pooled = leases
		s.wrotePool = poolErr == nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writeErrors = []error{statusErr, poolErr}
}

// leaseFile stores the dynamic addresses of a server's clients, in the format of OpenVPN's ifconfig-pool-persist.
type leaseFile struct {
	store core.Store
	name  string
	saved []byte // the content of the file, so that save can skip a write that changes nothing
}

// load returns the stored leases, by the name of the client. Until this gateway has stored any, it returns the leases from
// the file of the OpenVPN server that it replaces. If the stored file cannot be read, load returns no leases, and the
// clients get new addresses.
func (f *leaseFile) load(c *conf.Server, log *slog.Logger) (map[string]netip.Addr, error) {
	text, err := f.store.Load(f.name)
	if errors.Is(err, fs.ErrNotExist) {
		return c.ReadLeases()
	}
	if err != nil {
		log.Warn("leases of the last run are lost", "err", err)
		return map[string]netip.Addr{}, nil
	}
	f.saved = text
	return conf.ParseLeases(f.name, string(text))
}

func (f *leaseFile) save(leases []openvpn.Lease) error {
	var text []byte
	for _, l := range leases {
		text = fmt.Appendf(text, "%s,%v\n", l.Name, l.Address)
	}
	if bytes.Equal(text, f.saved) {
		return nil
	}
	if err := f.store.Save(f.name, text); err != nil {
		return err
	}
	f.saved = text
	return nil
}
