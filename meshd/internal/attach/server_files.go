package attach

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// crlFile has the last valid content of a server's CRL file.
type crlFile struct {
	lists []*x509.RevocationList
	info  fs.FileInfo // identifies the version of the file from which lists were read
	err   error       // the error of the last refresh
}

// refresh reads the file if it has changed. After an error the previous lists stay in effect.
func (f *crlFile) refresh(o *conf.OpenVPN) error {
	if o.InPlace() && o.Server.CRL == "" && f.lists != nil { // the CRL is inline
		return nil
	}
	info, _ := os.Stat(o.Server.CRL) // after an error, SameFile is false, and ReadCRLs returns the same error
	unchanged := os.SameFile(info, f.info) && info.ModTime().Equal(f.info.ModTime()) && info.Size() == f.info.Size()
	if f.err == nil && unchanged {
		return nil
	}
	lists, err := o.ReadCRLs()
	f.err = err
	if err == nil {
		f.lists = lists
		f.info = info
	}
	return err
}

// damage returns an error while the file exists and has no valid CRL. OpenVPN then refuses every client, and keeps its
// lists only while the file is missing (tls_ctx_reload_crl in ssl.c).
func (f *crlFile) damage() error {
	if f.err == nil || errors.Is(f.err, fs.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("the CRL cannot be read: %w", f.err)
}

// problem says why recent revocations may be missing, or returns "".
func (f *crlFile) problem() string {
	if f.err != nil {
		return "the previous CRL stays in effect until meshd restarts: " + f.err.Error()
	}
	if list := f.expired(); list != nil {
		return fmt.Sprintf("the CRL of %q expired on %s and stays in effect; make a new CRL",
			list.Issuer, list.NextUpdate.Format(time.DateOnly))
	}
	return ""
}

// expired returns a list whose next update is overdue, or nil.
func (f *crlFile) expired() *x509.RevocationList {
	for _, list := range f.lists {
		if !list.NextUpdate.IsZero() && time.Now().After(list.NextUpdate) {
			return list
		}
	}
	return nil
}

// checkServers returns an *Error for the first server whose server.conf or CRL cannot be read.
func checkServers(specs ...spec) error {
	for _, w := range specs {
		if w.openVPN == nil || w.openVPN.Server == nil {
			continue
		}
		if fault := w.openVPN.Server.Fault; fault != "" {
			return &Error{"openvpn", w.openVPN.Name, errors.New(fault)}
		}
		if _, err := w.openVPN.ReadCRLs(); err != nil {
			return &Error{"openvpn", w.openVPN.Name, err}
		}
	}
	return nil
}

// leaseFile stores the dynamic addresses of a server's clients, in the format of OpenVPN's ifconfig-pool-persist.
type leaseFile struct {
	store overlay.Store
	name  string
	saved []byte // the content of the file, so that save can skip a write that changes nothing
}

// load returns the stored leases. Until this gateway has stored any, it returns the leases from the file that OpenVPN has
// left. If the stored file cannot be read, load returns no leases, and the clients get new addresses.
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
