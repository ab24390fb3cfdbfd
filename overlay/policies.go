package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/plaintext"
	"github.com/planetmesh/planetmesh/overlay/internal/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Operations of the peer API.
const (
	opPolicy  = "policy"  // for the policy, within an organisation
	opVerdict = "verdict" // for what it says of a flow
)

// MaxPolicy is the length of the longest policy in bytes.
const MaxPolicy = policy.MaxText

// Policy says who may begin connections to the sites of an organisation (docs/policy.md). JSON-stable.
type Policy struct {
	Organisation string    `json:"organisation"`
	Text         string    `json:"text"`
	By           string    `json:"by,omitempty"` // the issuer; missing if there never was a policy
	Time         time.Time `json:"time,omitzero"`
	Behind       []string  `json:"behind,omitempty"` // gateways that have not said yet that they have it
	TooOld       []string  `json:"tooOld,omitempty"` // gateways whose version enforces none
}

// Policy is that of the own organisation.
func (t *Trust) Policy() Policy {
	g := t.fellows.registry
	p := g.policy.Load()
	out := Policy{Text: p.Text, By: p.By, Time: p.Time}
	for _, r := range g.sortedRecords() {
		switch name := r.Chain.Certificate.Gateway; {
		case r.ID == g.self.id:
			out.Organisation = g.organisationOf(r)
		case !g.kin(r):
		case r.Capabilities&record.Polices == 0:
			out.TooOld = append(out.TooOld, name)
		case p.Stamp.After(r.Policy):
			out.Behind = append(out.Behind, name)
		}
	}
	return out
}

// CheckPolicy returns the faults of a text as an error, and as doubts the names in it that nobody
// has now. Each begins with file and a line number.
func (t *Trust) CheckPolicy(file, text string) (doubts []string, _ error) {
	g := t.fellows.registry
	rules, err := policy.Parse(file, plaintext.Typed(text))
	senders, own := make(map[policy.Who]bool), make(map[string]bool)
	for _, r := range g.sortedRecords() {
		site := r.Chain.Certificate.Site
		senders[policy.Who{Site: site}], senders[policy.Who{Organisation: g.organisationOf(r)}], own[site] = true, true, own[site] || g.kin(r)
	}
	for _, r := range rules {
		if r.From.Named() && !senders[r.From] {
			doubts = append(doubts, fmt.Sprintf("%s:%d: nobody in the mesh is %s now", file, r.Line, r.From.Organisation+r.From.Site))
		} else if r.To.Named() && !own[r.To.Site] {
			doubts = append(doubts, fmt.Sprintf("%s:%d: this organisation has no site %s now", file, r.Line, r.To.Site))
		}
	}
	return slices.Compact(doubts), err
}

// SetPolicy replaces the policy of the own organisation, whose gateways follow within seconds.
// Errors: ErrNotIssuer, ErrClosed, the faults of the text, or what the store reports.
func (t *Trust) SetPolicy(text string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := ended(t.stopped); err != nil {
		return err
	}
	p := t.policies
	return p.sign(trust.Policy{
		Text: plaintext.Typed(text), By: p.self.certificate().Gateway, Time: latest(p.self.now(), p.registry.policy.Load().Time.Add(time.Second)),
	})
}

// Judge asks the gateway that a flow would arrive at. One of another organisation answers only
// about flows from this one.
func (t *Trust) Judge(ctx context.Context, f Flow) (Verdict, error) {
	p := t.policies
	f.From, f.To = f.From.Unmap(), f.To.Unmap()
	if _, err := f.parsed(); err != nil {
		return Verdict{}, err
	}
	at, err := p.recordAt(f.To)
	if err != nil {
		return Verdict{}, err
	}
	req, resp := apiRequest{Op: opVerdict, Flow: f}, apiResponse{}
	if at.ID == p.self.id {
		err = p.answerVerdict(ctx, at.ID, req, &resp)
	} else if resp, err = p.api.ask(ctx, at.ID, req); err != nil {
		err = fmt.Errorf("%s does not say: %s", at.Chain.Certificate.Gateway, excuse(err))
	}
	resp.Verdict.Gateway, resp.Verdict.Organisation = at.Chain.Certificate.Gateway, p.registry.organisationOf(at)
	return resp.Verdict, err
}

func (f Flow) parsed() (policy.Flow, error) {
	protocol, err := policy.ParseProtocol(f.Protocol)
	if err == nil && protocol.HasPorts() != (f.Port != 0) {
		err = errors.New("want a port for tcp, udp and sctp, and none for icmp")
	}
	return policy.Flow{From: f.From, To: f.To, Protocol: protocol, Port: f.Port}, err
}

// policies brings the policy from those whose records show a newer one.
type policies struct {
	*courier
	stale   chan struct{} // capacity 1: somebody may have another one
	owner   func(netip.Addr) (GatewayID, bool)
	changed func()
}

func (p *policies) sign(next trust.Policy) error {
	i := p.issuer()
	if i == nil {
		return ErrNotIssuer
	}
	next.Delegation = i.delegation
	raw, err := next.Sign(p.self.mesh, i.key)
	if err != nil {
		return err
	}
	defer p.changed()
	return p.registry.takePolicy(raw)
}

func (p *policies) run(ctx context.Context) error {
	for again := time.Second; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-p.stale:
			again = time.Second
		case <-time.After(again):
			again = min(2*again, upkeepInterval)
		}
		text := ""
		if err := p.catchUp(ctx); err != nil {
			text = fmt.Sprintf("the policy here may not be the newest: %v", err)
		}
		p.warn("policy", text)
		sleep(ctx, fellowPause)
	}
}

func (p *policies) catchUp(ctx context.Context) (err error) {
	have := p.registry.policy.Load().Policy
	if have.Raw != nil && have.Delegation.Epoch < p.self.root.Epoch() && p.issuer() != nil {
		if have.Time.After(p.self.now()) { // a thief may have left no later one
			have.Time = p.self.now()
		}
		return p.sign(have) // nobody takes it from a replaced key
	}
	ahead := slices.DeleteFunc(p.registry.book.All(), func(r *record.Record) bool {
		return !r.Policy.After(have.Stamp) || !p.registry.kin(r) || !p.answers(r.ID)
	})
	for _, r := range draw(ahead, 3) { // one may lie
		if err = p.bring(ctx, r); err == nil {
			p.changed()
			wake(p.stale)
			break
		}
	}
	return err
}

func (p *policies) bring(ctx context.Context, from *record.Record) error {
	ctx, cancel := context.WithTimeout(ctx, 5*apiTimeout)
	defer cancel()
	name := from.Chain.Certificate.Gateway
	resp, err := p.api.ask(ctx, from.ID, apiRequest{Op: opPolicy})
	if err == nil {
		if err = p.registry.takePolicy(resp.Object); err == nil {
			return nil
		}
		p.count("policy.refused")
		p.refused(name, "%v", err)
	}
	return fmt.Errorf("from %s: %w", name, err)
}

var errForeignPolicy = errors.New("that is the affair of another organisation")

func (p *policies) answerPolicy(_ context.Context, from GatewayID, _ apiRequest, resp *apiResponse) error {
	if r, ok := p.registry.book.Get(from); !ok || !p.registry.kin(r) {
		p.count("api.refused")
		return errForeignPolicy
	}
	resp.Object = p.registry.policy.Load().Raw
	return nil
}

func (p *policies) recordAt(addr netip.Addr) (*record.Record, error) {
	id, routed := p.owner(addr)
	if r, ok := p.registry.book.Get(id); ok && routed {
		return r, nil
	}
	return nil, fmt.Errorf("no route of the mesh leads to %v: %w", addr, ErrUnknownGateway)
}

func (p *policies) answerVerdict(_ context.Context, from GatewayID, req apiRequest, resp *apiResponse) error {
	flow, err := req.Flow.parsed()
	if err != nil {
		return err
	}
	sender, err := p.recordAt(flow.From)
	if err != nil {
		return err
	}
	if asker, ok := p.registry.book.Get(from); !ok || !p.registry.kin(asker) && !asker.Chain.Delegation.Kin(sender.Chain.Delegation) {
		p.count("api.refused")
		return errForeignPolicy
	}
	rule := policy.Rule{Allow: true, Text: "both are at one site"}
	if sender.ID != p.self.id {
		rule = policy.At(p.self.certificate().Site, p.registry.rules(), []policy.Sender{{
			Organisation: p.registry.organisationOf(sender), Site: sender.Chain.Certificate.Site, Prefixes: []netip.Prefix{netip.PrefixFrom(flow.From, flow.From.BitLen())},
		}}).Judge(flow)
	}
	resp.Verdict = Verdict{Allow: rule.Allow, Line: rule.Line, Rule: cmp.Or(rule.Text, "no rule fits")}
	return nil
}
