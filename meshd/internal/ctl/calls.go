package ctl

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// Call is a request about trust: its method and path, and what answers it.
type Call[In, Out any] struct {
	pattern string
	answer  func(context.Context, *overlay.Trust, In) (Out, error)
}

// Do sends the request to a daemon.
func (c Call[In, Out]) Do(ctx context.Context, client *Client, in In) (out Out, err error) {
	method, path, _ := strings.Cut(c.pattern, " ")
	return out, client.do(ctx, method, path, in, &out)
}

func (c Call[In, Out]) route(t *overlay.Trust) (string, endpoint) {
	return c.pattern, func(r *http.Request) (any, error) {
		var in In
		if _, none := any(in).(None); !none {
			if err := readBody(r, &in); err != nil {
				return nil, err
			}
		}
		return c.answer(r.Context(), t, in)
	}
}

// None is a request or an answer without content.
type None struct{}

// Text is a policy, a signing request, a name, or the root CA key.
type Text struct {
	Text string `json:"text"`
	File string `json:"file,omitempty"` // for messages about a policy
}

// NewPolicy is the request of SetPolicy.
type NewPolicy struct {
	Text
	ConfirmWithin time.Duration `json:"confirmWithinNanos,omitempty"` // 0 means that it needs no confirmation
}

// FlowTest asks for the verdict on a flow.
type FlowTest struct {
	overlay.Flow
	Policy *Text `json:"policy,omitempty"` // to use in place of the one in effect
}

// Hits is the answer to PolicyHits.
type Hits struct {
	Version int                `json:"version"`
	Rules   []overlay.RuleHits `json:"rules"`
}

const (
	pathPolicy  = "/v1/policy"
	pathVerdict = "/v1/verdict"
)

// The calls; each wraps one method of overlay.Trust.
var (
	Policy = Call[None, overlay.Policy]{"GET " + pathPolicy, func(_ context.Context, t *overlay.Trust, _ None) (overlay.Policy, error) {
		return t.Policy(), nil
	}}
	PolicyHits = Call[None, Hits]{"GET " + pathPolicy + "/hits", func(_ context.Context, t *overlay.Trust, _ None) (Hits, error) {
		rules, err := t.PolicyHits()
		return Hits{Version: Version, Rules: rules}, err
	}}
	CheckPolicy = Call[Text, []string]{"POST " + pathPolicy, func(_ context.Context, t *overlay.Trust, in Text) ([]string, error) {
		warnings, err := t.CheckPolicy(in.File, in.Text)
		return warnings, badRequest(err)
	}}
	SetPolicy = Call[NewPolicy, None]{"PUT " + pathPolicy, func(_ context.Context, t *overlay.Trust, in NewPolicy) (None, error) {
		if _, err := t.CheckPolicy(cmp.Or(in.File, "policy"), in.Text.Text); err != nil {
			return None{}, badRequest(err)
		}
		if in.ConfirmWithin != 0 {
			return None{}, t.SetPolicyUnconfirmed(in.Text.Text, in.ConfirmWithin)
		}
		return None{}, t.SetPolicy(in.Text.Text)
	}}
	ConfirmPolicy = Call[None, None]{"POST " + pathPolicy + "/confirm", func(_ context.Context, t *overlay.Trust, _ None) (None, error) {
		err := t.ConfirmPolicy()
		if errors.Is(err, overlay.ErrNothingToConfirm) {
			err = &requestError{http.StatusConflict, err.Error()}
		}
		return None{}, err
	}}
	TestPolicy = Call[FlowTest, overlay.Verdict]{"POST " + pathVerdict, func(ctx context.Context, t *overlay.Trust, in FlowTest) (overlay.Verdict, error) {
		if in.Policy == nil {
			return t.Judge(ctx, in.Flow)
		}
		verdict, err := t.TryPolicy(cmp.Or(in.Policy.File, "policy"), in.Policy.Text, in.Flow)
		if errors.Is(err, overlay.ErrUnknownGateway) {
			return verdict, err
		}
		return verdict, badRequest(err)
	}}
	ExportAuthority = Call[None, Text]{"POST /v1/authority", func(_ context.Context, t *overlay.Trust, _ None) (Text, error) {
		key, err := t.Authority()
		return Text{Text: key.Reveal()}, err
	}}
	ImportAuthority = Call[Text, None]{"PUT /v1/authority", func(_ context.Context, t *overlay.Trust, in Text) (None, error) {
		return None{}, t.KeepAuthority(overlay.AuthorityKeyOf(in.Text), true)
	}}
	DeleteAuthority = Call[Text, None]{"DELETE /v1/authority", func(_ context.Context, t *overlay.Trust, in Text) (None, error) {
		return None{}, t.KeepAuthority(overlay.AuthorityKeyOf(in.Text), false)
	}}
	Request = Call[overlay.PaperRequest, Text]{"POST /v1/papers", func(_ context.Context, t *overlay.Trust, in overlay.PaperRequest) (Text, error) {
		p, err := t.Request(in)
		if err != nil {
			return Text{}, err
		}
		return Text{Text: p.Text()}, nil
	}}
	Install = Call[Text, None]{"PUT /v1/papers", func(ctx context.Context, t *overlay.Trust, in Text) (None, error) {
		p, err := overlay.ParsePaper(in.Text)
		if err != nil {
			return None{}, badRequest(err)
		}
		return None{}, t.Install(ctx, p)
	}}
	RemoveOrganisation = Call[Text, None]{"DELETE /v1/organisations", func(ctx context.Context, t *overlay.Trust, in Text) (None, error) {
		return None{}, t.RemoveOrganisation(ctx, in.Text)
	}}
	Rotate = Call[None, None]{"POST /v1/rotate", func(ctx context.Context, t *overlay.Trust, _ None) (None, error) {
		return None{}, t.Rotate(ctx)
	}}
)

var calls = []interface {
	route(*overlay.Trust) (string, endpoint)
}{Policy, PolicyHits, CheckPolicy, SetPolicy, ConfirmPolicy, TestPolicy, ExportAuthority, ImportAuthority, DeleteAuthority, Request, Install, RemoveOrganisation, Rotate}

func badRequest(err error) error {
	if err == nil {
		return nil
	}
	return &requestError{http.StatusBadRequest, err.Error()}
}
