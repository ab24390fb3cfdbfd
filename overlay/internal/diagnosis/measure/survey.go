package measure

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/planet"
)

const (
	maxProbeRate = 2000            // probes per second in one survey, which is 2.5 Mbit/s
	maxSurveys   = 4               // concurrent surveys: enough for two recordings whose successive surveys overlap
	probeTimeout = 3 * time.Second // a later reply counts as lost

	// Bandwidth is estimated from packet trains: back-to-back probes that fit every MTU and that the bottleneck spaces out.
	trainProbes    = 48   // probes in a train
	trainProbeSize = 1024 // bytes
	trains         = 3    // trains to each gateway
)

// Survey asks every gateway to measure its paths to all other sites. A survey measures either latency, loss and the path
// MTU, or with survey.Bandwidth only the bandwidth. The gateways that fail or report impossible values are listed in
// Absent, with the reason.
func (s *Service) Survey(ctx context.Context, survey planet.Survey) (planet.Findings, error) {
	if err := survey.Check(); err != nil {
		return planet.Findings{}, err
	}
	gateways := s.cfg.Registry.Members()
	sites := make(map[string]bool)
	for _, r := range gateways {
		sites[r.Chain.Certificate.Site] = true
	}
	out := planet.Findings{Absent: make(map[string]string)}
	req := peerapi.Request{Op: peerapi.OpMeasure, Survey: survey}
	for i, result := range s.cfg.API.AskAll(ctx, planet.Window+probeTimeout+wanemu.Timeout, gateways, peerapi.Same(req)) {
		c := gateways[i].Chain.Certificate
		if slices.ContainsFunc(result.Response.Series, func(series planet.Series) bool { return !plausible(survey, series) }) {
			result.Err = errors.New("its measurements are impossible")
		}
		if result.Err != nil {
			out.Absent[c.Gateway] = peerapi.Explain(result.Err)
			continue
		}
		for _, series := range result.Response.Series {
			series.From = c.Site // a gateway may report only for its own site
			if sites[series.To] && series.To != c.Site {
				out.Series = append(out.Series, series)
			}
		}
	}
	return out, ctx.Err()
}

// plausible reports whether a series from a peer has the requested number of probes, and only possible values.
func plausible(survey planet.Survey, series planet.Series) bool {
	if len(series.RTTs) != survey.Probes {
		return false
	}
	if err := (planet.Link{MTU: series.MTU, Rate: series.Rate}).Check(); err != nil {
		return false
	}
	return !slices.ContainsFunc(series.RTTs, func(rtt time.Duration) bool { return rtt < 0 || rtt > probeTimeout })
}

// HandleMeasure answers peerapi.OpMeasure: it measures the paths to all gateways of other sites. Measuring bandwidth
// saturates the uplink, so the requester needs the same permission as for degrading this gateway's traffic by WAN emulation.
func (s *Service) HandleMeasure(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	if err := req.Survey.Check(); err != nil {
		return err
	}
	defer s.surveys.Add(-1)
	if s.surveys.Add(1) > maxSurveys {
		s.cfg.Report.Count("api.limited")
		return errors.New("busy with other recordings")
	}
	targets := slices.DeleteFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		return r.Chain.Certificate.Site == s.cfg.Self.Certificate().Site
	})
	if req.Survey.Bandwidth {
		if err := s.cfg.WANEmu.Authorize(from); err != nil {
			return fmt.Errorf("bandwidth: %w", err)
		}
		resp.Series = s.bandwidth(ctx, targets)
		return nil
	}
	// Each target gets one probe per Gap, and all targets together must stay within maxProbeRate.
	if least := time.Duration(len(targets)) * time.Second / maxProbeRate; req.Survey.Gap < least {
		return fmt.Errorf("probes to %d gateways: want them %v or more apart", len(targets), least)
	}
	resp.Series = make([]planet.Series, len(targets))
	var wg sync.WaitGroup
	for i, r := range targets {
		wg.Go(func() { resp.Series[i] = s.latency(ctx, r, req.Survey) })
	}
	wg.Wait()
	return ctx.Err()
}

// latency measures round-trip times, loss and the path MTU to one gateway.
func (s *Service) latency(ctx context.Context, r *record.Record, survey planet.Survey) planet.Series {
	s.cfg.Port.NeedMTU(r.ID) // starts path MTU discovery, which runs during the probes
	out := planet.Series{To: r.Chain.Certificate.Site, RTTs: make([]time.Duration, survey.Probes)}
	loop.Sleep(ctx, rand.N(min(survey.Gap, time.Second))) // without jitter all probes of the mesh would queue behind each other
	for i, t := range s.roundTrips(ctx, r.ID, survey.Probes, survey.Gap, link.ProbeSize) {
		if rtt := t.received.Sub(t.sent); !t.received.IsZero() && rtt <= probeTimeout {
			out.RTTs[i] = max(1, rtt) // 0 means that the probe was lost
		}
	}
	p, _ := s.cfg.Prober.Path(r.ID)
	p = s.cfg.WANEmu.LimitMTU(r.ID, p)               // an emulated MTU counts like a real MTU
	if p.MTU > 0 && p.MTU < s.cfg.MTU+mtu.Overhead { // the path MTU is known, and too small for a full packet of the device
		out.MTU = p.MTU + wanemu.OuterHeaders // a series counts the IP and UDP headers, and a path does not
	}
	return out
}

// roundTrip is one probe; received is zero if it was lost.
type roundTrip struct{ sent, received time.Time }

// roundTrips sends n probes of size bytes to a gateway, gap apart. It then waits up to probeTimeout for the replies.
func (s *Service) roundTrips(ctx context.Context, id trust.GatewayID, n int, gap time.Duration, size int) []roundTrip {
	out := make([]roundTrip, n)
	replies := make([]<-chan time.Time, n)
	start := time.Now()
	for i := 0; i < n && ctx.Err() == nil; i++ {
		loop.Sleep(ctx, time.Duration(i)*gap-time.Since(start))
		challenge := link.MeasuringChallenge() // WAN emulation treats such a probe like the packets of hosts
		replies[i] = s.expect(id, challenge)
		defer s.forget(challenge)
		p, _ := s.cfg.Prober.Path(id)
		out[i].sent = time.Now()
		_ = s.cfg.Port.SendProbe(id, p.Via, challenge, size) // an error shows as loss
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for i, reply := range replies {
		select {
		case out[i].received = <-reply:
		case <-ctx.Done():
			if len(reply) > 0 { // select may choose the timeout although the reply is waiting
				out[i].received = <-reply
			}
		}
	}
	return out
}

// bandwidth estimates the rate to each target as the median of several packet trains. Each train starts at a random time
// in its own slot, because two trains that share a link at the same time both look slower.
func (s *Service) bandwidth(ctx context.Context, targets []*record.Record) []planet.Series {
	var wg sync.WaitGroup
	rates := make([][trains]int64, len(targets))
	for i, r := range targets {
		for k := range time.Duration(trains) {
			wg.Go(func() {
				const slot = planet.Window / trains
				loop.Sleep(ctx, k*slot+rand.N(slot*3/4))
				const gap = 0 // back to back
				rates[i][k] = trainRate(s.roundTrips(ctx, r.ID, trainProbes, gap, trainProbeSize))
			})
		}
	}
	wg.Wait()
	out := make([]planet.Series, len(targets))
	for i, r := range targets {
		slices.Sort(rates[i][:])
		out[i] = planet.Series{To: r.Chain.Certificate.Site, Rate: rates[i][trains/2]}
	}
	return out
}

// trainRate estimates the bottleneck rate from the spacing of a train's replies, in bits per second and rounded down to
// whole kbit/s. It returns 0 if too few replies have arrived, or if the path was not clearly slower than the sender.
func trainRate(train []roundTrip) int64 {
	const minReplies = 8
	sending := train[len(train)-1].sent.Sub(train[0].sent)
	train = slices.DeleteFunc(train, func(t roundTrip) bool { return t.received.IsZero() })
	if len(train) < minReplies {
		return 0
	}
	slices.SortFunc(train, func(a, b roundTrip) int { return a.received.Compare(b.received) })
	arriving := train[len(train)-1].received.Sub(train[0].received)
	if arriving <= max(2*sending, time.Millisecond) {
		return 0
	}
	bits := (len(train) - 1) * (trainProbeSize + wanemu.OuterHeaders) * 8 // of the probes after the first arrival
	return int64(float64(bits)/arriving.Seconds()) / 1000 * 1000
}
