package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/planet"
)

// TestBed makes the mesh worse on purpose, and measures it (docs/testbed.md). Safe for concurrent use.
type TestBed struct {
	impairer *impairer
	survey   *survey
}

// impairTimeout is how long a gateway has to answer.
const impairTimeout = 5 * time.Second

// SetAllow replaces Config.ImpairAllow. What an organisation asked for ends when it is no longer among them.
func (t *TestBed) SetAllow(organisations []string) {
	t.impairer.mu.Lock()
	defer t.impairer.mu.Unlock()
	t.impairer.allow = slices.Clone(organisations)
	wake(t.impairer.stale)
}

// Impair asks the gateways that a request is about, and returns what each of them has in effect
// then. Each does all of its part or nothing, whatever the others do: see Impaired.Error. The
// error wraps ErrImpairment, and then nobody was asked.
func (t *TestBed) Impair(ctx context.Context, req ImpairRequest) ([]Impaired, error) {
	self := t.survey.self
	if err := checkSites(t.survey.registry, req); err != nil {
		return nil, err
	}
	bySite := make(map[string][]Impairment)
	for _, i := range req.Impairments {
		from := i.From
		if i.To == cmp.Or(from, self.certificate().Site) && (from != "" || !req.All) {
			return nil, fmt.Errorf("%w from %s to itself: want another site", ErrImpairment, i.To)
		}
		i.From = ""
		bySite[from] = append(bySite[from], i)
	}
	var asked []*record.Record
	var parts []ImpairRequest
	for _, r := range t.survey.registry.sortedRecords() {
		site, meant := r.Chain.Certificate.Site, req.All || r.ID == self.id
		part := ImpairRequest{For: req.For, Clear: req.Clear, Impairments: bySite[site]}
		if meant {
			part.Impairments = slices.DeleteFunc(slices.Concat(bySite[""], bySite[site]), func(i Impairment) bool { return i.To == site })
		}
		if len(part.Impairments) > 0 || meant && len(req.Impairments) == 0 {
			asked, parts = append(asked, r), append(parts, part)
		}
	}
	out := make([]Impaired, len(asked))
	for i, a := range t.survey.askAll(ctx, impairTimeout, asked, func(i int) apiRequest { return apiRequest{Op: opImpair, Impair: parts[i]} }) {
		c := asked[i].Chain.Certificate
		out[i] = Impaired{Gateway: c.Gateway, Site: c.Site, Error: excuse(a.err), Impairments: a.Impairments}
	}
	return out, nil
}

// Measure lets all gateways measure; planet.Record makes a recording of that. They measure
// with probes that feel impairments of sites as the packets of hosts do.
func (t *TestBed) Measure(ctx context.Context, s planet.Survey) (planet.Findings, error) {
	if err := s.Check(); err != nil {
		return planet.Findings{}, err
	}
	records, sites := t.survey.registry.sortedRecords(), make(map[string]bool)
	for _, r := range records {
		sites[r.Chain.Certificate.Site] = true
	}
	out := planet.Findings{Absent: make(map[string]string)}
	for i, a := range t.survey.askAll(ctx, planet.Window+measurePatient+impairTimeout, records, always(apiRequest{Op: opMeasure, Survey: s})) {
		c := records[i].Chain.Certificate
		if slices.ContainsFunc(a.Series, func(found planet.Series) bool { return !plausible(s, found) }) {
			a.err = errors.New("its measurements are impossible")
		}
		if a.err != nil {
			out.Absent[c.Gateway] = excuse(a.err)
			continue
		}
		for _, found := range a.Series {
			if found.From = c.Site; sites[found.To] && found.To != c.Site { // nobody speaks for other pairs than its own
				out.Series = append(out.Series, found)
			}
		}
	}
	return out, ctx.Err()
}

func plausible(s planet.Survey, found planet.Series) bool {
	return len(found.RTTs) == s.Probes && planet.Link{MTU: found.MTU, Rate: found.Rate}.Check() == nil &&
		!slices.ContainsFunc(found.RTTs, func(rtt time.Duration) bool { return rtt < 0 || rtt > measurePatient })
}
