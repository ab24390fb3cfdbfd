package attach

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

// crlFile has the last valid content of a server's certificate revocation list (CRL). If the file later becomes unreadable
// or expires, the last valid lists stay in effect, so that a revoked client stays refused.
type crlFile struct {
	lists []*x509.RevocationList
	info  fs.FileInfo // identifies the version of the file from which lists were read
	err   error       // the error of the last refresh
}

// refresh reads the file if it has changed. After an error the previous lists stay in effect.
func (f *crlFile) refresh(o *conf.OpenVPN) error {
	if o.Server.InlineCRL != "" && f.lists != nil { // an inline CRL cannot change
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

// damage returns an error while the file exists and has no valid CRL. With StrictCRL, the server then refuses every client,
// as OpenVPN does. A missing file is no damage, because OpenVPN then keeps its lists (tls_ctx_reload_crl in ssl.c).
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

// checkCRL runs during each handshake of a server with StrictCRL, and reads the CRL if it has changed. As in OpenVPN, an
// expired or damaged CRL is an error, which refuses the client.
func (s *server) checkCRL() error {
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
