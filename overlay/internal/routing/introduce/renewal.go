package introduce

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// renewalTimeout bounds one renewal request, which the gateway that receives it may forward to an issuer.
const renewalTimeout = 2 * Timeout

// errExpired refuses an introduction: a gateway with an expired certificate has no peers.
var errExpired = errors.New("the certificate of this gateway has expired")

// Renewer makes renewal requests and applies the replies. membership.Service implements it.
type Renewer interface {
	RenewalRequest() ([]byte, error)
	AcceptRenewalReply([]byte) error
}

// requestRenewal sends a renewal request along a path, and reports whether this gateway got a new certificate.
func (i *Introducer) requestRenewal(ctx context.Context, to via.Path) bool {
	ctx, cancel := context.WithTimeout(ctx, renewalTimeout)
	defer cancel()
	message, err := i.cfg.Renewer.RenewalRequest()
	if err == nil {
		message, err = i.cfg.Streams.Enrol(ctx, to, message)
	}
	if err == nil {
		err = i.cfg.Renewer.AcceptRenewalReply(message)
	}
	if err != nil {
		i.cfg.Report.Log.Debug("certificate not renewed", "endpoint", to, "err", err)
	}
	return err == nil
}

// RunRenewal asks for a renewal at the gateways that introduce themselves while this gateway's certificate is
// expired. They may be behind a NAT, or at an address that is not stored here.
func (i *Introducer) RunRenewal(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case from := <-i.callers:
			i.introduce(ctx, from)
		}
	}
}
