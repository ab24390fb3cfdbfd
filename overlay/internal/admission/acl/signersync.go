package acl

import (
	"context"
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Every gateway needs the signer lists of all organisations, because those lists also name the revoked issuing keys.
// Each record advertises digests of the lists that its gateway has. A gateway fetches the lists of a peer whose digests differ.
// The digests can differ for good if one side refuses a list, so the gateway remembers which fetches it has already made.

const (
	// signerPage is the size after which a response to peerapi.OpSigners ends.
	signerPage = 512 << 10
	// maxSignerPages bounds the work for one peer.
	maxSignerPages = 64
)

// comparison has everything that decides which of a peer's signer lists this gateway accepts. While the comparison
// for a peer stays the same, another fetch from that peer is of no use.
type comparison struct {
	theirs, ours record.SignerDigests
	policy       trust.PolicyStamp // the policy that the peer advertises
	epoch        uint32            // the epoch of the root CA here
}

func (s *Service) compare(r *record.Record, ours record.SignerDigests) comparison {
	return comparison{r.Signers, ours, r.Policy, s.cfg.Self.Root.Epoch()}
}

// otherSignerLists returns the live peers whose signer lists differ from the lists here.
func (s *Service) otherSignerLists() []*record.Record {
	ours := s.cfg.Signers.Digests()
	return slices.DeleteFunc(s.cfg.Registry.All(), func(r *record.Record) bool {
		return r.Signers == record.SignerDigests{} || r.Signers.All == ours.All || !s.cfg.Peers.Alive(r.ID)
	})
}

// syncSigners fetches the signer lists from some of the peers that have other lists. Only Run calls it.
func (s *Service) syncSigners(ctx context.Context) {
	ours := s.cfg.Signers.Digests()
	maps.DeleteFunc(s.compared, func(id trust.GatewayID, _ comparison) bool { return !s.cfg.Peers.Alive(id) })
	candidates := slices.DeleteFunc(s.otherSignerLists(), func(r *record.Record) bool { return s.compared[r.ID] == s.compare(r, ours) })
	for _, r := range peers.Sample(candidates, fetchTries) {
		compared := s.compare(r, ours)
		if s.fetchSigners(ctx, r) {
			s.compared[r.ID] = compared
			s.Trigger()
			return
		}
	}
}

// fetchSigners fetches the signer lists of a peer page by page, and offers them to the registry.
// It reports whether the peer has answered every request, even if the registry has refused a list.
func (s *Service) fetchSigners(ctx context.Context, from *record.Record) bool {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.API.TimeoutFor(2*peerapi.Timeout, from.ID))
	defer cancel()
	req := peerapi.Request{Op: peerapi.OpSigners}
	for range maxSignerPages {
		resp, err := s.cfg.API.Ask(ctx, from.ID, req)
		if err != nil {
			return false
		}
		if err := s.cfg.Signers.Offer(resp.Records); err != nil {
			s.cfg.Report.Count("policy.refused")
			s.cfg.Report.Refuse(from.Chain.Certificate.Gateway, "%v", err)
		}
		if resp.Version == 0 { // This was the last page.
			break
		}
		req.Since = resp.Version
	}
	return true
}

// HandleSigners answers peerapi.OpSigners for any member, because every gateway enforces the revoked keys.
// req.Since is the index of the first version to send. resp.Version is the index of the next page, or zero on the last page.
func (s *Service) HandleSigners(_ context.Context, _ trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	all := s.cfg.Signers.Versions()
	size := 0
	for n := req.Since; n < uint64(len(all)); n++ {
		if size >= signerPage {
			resp.Version = n
			break
		}
		resp.Records = append(resp.Records, all[n])
		size += len(all[n])
	}
	return nil
}
