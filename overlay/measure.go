package overlay

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/planet"
)

const opMeasure = "measure"

const (
	measureRate    = 2000            // probes a second of one survey: 2.5 Mbit/s
	measureSurveys = 4               // at a time: two recordings, whose surveys overlap
	measurePatient = 3 * time.Second // an answer that takes longer is lost

	// A train is probes back to back, which every path bears. The narrowest link spaces them out.
	trainProbes, trainSize, trains = 48, 1024, 3
)

// measurer answers surveys.
type measurer struct {
	pings   *pings
	mtu     int
	path    func(GatewayID) (path.Path, bool)
	needMTU func(GatewayID)
	permits func(GatewayID) error // to fill a line
	surveys atomic.Int32
}

func (m *measurer) answer(ctx context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
	s, g := req.Survey, m.pings.registry
	if err := s.Check(); err != nil {
		return err
	}
	defer m.surveys.Add(-1)
	if m.surveys.Add(1) > measureSurveys {
		g.count("api.limited")
		return errors.New("busy with other recordings")
	}
	peers := slices.DeleteFunc(g.sortedRecords(), func(r *record.Record) bool { return r.Chain.Certificate.Site == g.self.certificate().Site })
	if s.Bandwidth {
		if err := m.permits(from); err != nil {
			return fmt.Errorf("bandwidth: %w", err)
		}
		resp.Series = m.rates(ctx, peers)
		return nil
	}
	if least := time.Duration(len(peers)) * time.Second / measureRate; s.Gap < least {
		return fmt.Errorf("probes to %d gateways: want them %v or more apart", len(peers), least)
	}
	resp.Series = make([]planet.Series, len(peers))
	var wg sync.WaitGroup
	for i, r := range peers {
		wg.Go(func() { resp.Series[i] = m.series(ctx, r, s) })
	}
	wg.Wait()
	return ctx.Err()
}

func (m *measurer) series(ctx context.Context, r *record.Record, s planet.Survey) planet.Series {
	m.needMTU(r.ID)
	out := planet.Series{To: r.Chain.Certificate.Site, RTTs: make([]time.Duration, s.Probes)}
	sleep(ctx, rand.N(min(s.Gap, time.Second))) // or all probes of the mesh would wait for each other
	for i, t := range m.trips(ctx, r.ID, s.Probes, s.Gap, link.ProbeSize) {
		if rtt := t.back.Sub(t.sent); !t.back.IsZero() && rtt <= measurePatient {
			out.RTTs[i] = max(1, rtt)
		}
	}
	if proven, _ := m.path(r.ID); proven.MTU > 0 && proven.MTU < m.mtu+wireGuardOverhead {
		out.MTU = proven.MTU + outerHeaders
	}
	return out
}

// trip is a probe; back is zero if it got no answer.
type trip struct{ sent, back time.Time }

func (m *measurer) trips(ctx context.Context, id GatewayID, n int, gap time.Duration, size int) []trip {
	out, answers, began := make([]trip, n), make([]<-chan time.Time, n), time.Now()
	for i := 0; i < n && ctx.Err() == nil; i++ {
		sleep(ctx, time.Duration(i)*gap-time.Since(began))
		challenge := link.MeasuringChallenge()
		answers[i] = m.pings.expect(id, challenge)
		defer m.pings.forget(challenge)
		proven, _ := m.path(id)
		out[i].sent = time.Now()
		_ = m.pings.send(id, proven.Way, challenge, size) // lost
	}
	ctx, cancel := context.WithTimeout(ctx, measurePatient)
	defer cancel()
	for i, answer := range answers {
		select {
		case out[i].back = <-answer:
		case <-ctx.Done():
			if len(answer) > 0 {
				out[i].back = <-answer
			}
		}
	}
	return out
}

// rates sends trains at random moments, so that few of them meet on a line. One that does looks slower.
func (m *measurer) rates(ctx context.Context, peers []*record.Record) []planet.Series {
	var wg sync.WaitGroup
	rates := make([][trains]int64, len(peers))
	for i, r := range peers {
		for k := range time.Duration(trains) {
			wg.Go(func() {
				const share = planet.Window / trains
				sleep(ctx, k*share+rand.N(share*3/4))
				rates[i][k] = trainRate(m.trips(ctx, r.ID, trainProbes, 0, trainSize))
			})
		}
	}
	wg.Wait()
	out := make([]planet.Series, len(peers))
	for i, r := range peers {
		slices.Sort(rates[i][:])
		out[i] = planet.Series{To: r.Chain.Certificate.Site, Rate: rates[i][trains/2]}
	}
	return out
}

// trainRate is in bits per second; 0 if the line was not clearly slower than this gateway.
func trainRate(train []trip) int64 {
	sending := train[len(train)-1].sent.Sub(train[0].sent)
	train = slices.DeleteFunc(train, func(t trip) bool { return t.back.IsZero() })
	if len(train) < 8 {
		return 0
	}
	slices.SortFunc(train, func(a, b trip) int { return a.back.Compare(b.back) })
	arriving := train[len(train)-1].back.Sub(train[0].back)
	if arriving <= max(2*sending, time.Millisecond) {
		return 0
	}
	return int64(float64((len(train)-1)*(trainSize+outerHeaders)*8)/arriving.Seconds()) / 1000 * 1000
}
