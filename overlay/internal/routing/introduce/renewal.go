package introduce

import (
	"context"
	"errors"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// renewalTimeout bounds one renewal request, which the gateway that receives it may forward to an issuer.
const renewalTimeout = 2 * Timeout

// refusalPause is the least time between two introductions that refused streams cause.
const refusalPause = 10 * time.Second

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

// Refused handles a stream that has failed because of a refused introduction. The peer may still answer probes, because it
// has an earlier certificate of this gateway. Run then never dials that peer, so RunRenewal must ask for the reason.
func (i *Introducer) Refused(peer trust.GatewayID) {
	to, ok := i.cfg.Prober.Path(peer)
	if !ok || i.cfg.Self.Certificate().Leaf { // A full home gateway refuses leaves, and would renew each of them.
		return
	}
	i.refusals.Do(func() { i.askForRenewal(to.Via) })
}

// askForRenewal passes a path to RunRenewal, unless that loop has enough gateways to ask.
func (i *Introducer) askForRenewal(to via.Path) {
	select {
	case i.callers <- to:
	default:
	}
}

// RunRenewal asks for a renewal at the peers that refuse streams, and at the gateways that introduce themselves while this
// gateway's certificate is expired. The latter may be behind a NAT, or at an address that is not stored here.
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
