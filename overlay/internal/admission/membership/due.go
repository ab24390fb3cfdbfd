package membership

import (
	"context"
	"time"
)

// firstRenewalTimeout bounds the wait of AwaitFirstRenewal, and counts from the start of the gateway. An introduction,
// a probe and the renewal request take about five round trips.
const firstRenewalTimeout = 5 * time.Second

// renewalDue reports whether this gateway's certificate is old enough to be renewed.
func (s *Service) renewalDue() bool { return !s.self.Now().Before(s.self.Certificate().RenewalDue()) }

// needsIssuer reports whether this gateway should have another gateway renew its certificate now. An issuer waits for
// Upkeep: after a restore from a backup, it should hear from its peers before it signs.
func (s *Service) needsIssuer() bool { return s.Issuer() == nil && s.renewalDue() }

// RunRenewal renews a certificate that is due as soon as an issuer answers, until ctx ends. A gateway that runs for
// less than loop.Upkeep has no other renewal.
func (s *Service) RunRenewal(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.issuerUp:
			s.renewIfDue(ctx)
			s.renewalTried.Fire()
		}
	}
}

// AwaitFirstRenewal lets a gateway that stops right after its start finish a renewal that is due. Only the first call waits.
func (s *Service) AwaitFirstRenewal(ctx context.Context) {
	if s.renewalAwaited.Swap(true) || s.self.Certificate().Ephemeral || !s.needsIssuer() {
		return
	}
	select {
	case <-s.renewalTried:
	case <-time.After(firstRenewalTimeout - time.Since(s.opened)):
	case <-ctx.Done():
	case <-s.stopped:
	}
}
