package diagnose

import (
	"context"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/policydb"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// acl is the stage that evaluates the ACL for a flow that has entered the tunnel. Only a denial ends the trace.
func (t *tracer) acl(ctx context.Context) bool {
	if !t.alive(t.far) {
		return t.addStage(stageACL, unknown, "%s cannot be asked", nameOf(t.far))
	}
	v, err := t.verdict(ctx)
	switch {
	case err != nil:
		return t.addStage(stageACL, unknown, "%v", err)
	case v.Allow:
		return t.addStage(stageACL, passed, "allowed by %s: %s", v.Organisation, ruleOf(v))
	}
	t.deny(v)
	return false
}

// droppedByACL reports whether a firewall chain of meshd on this gateway has dropped the flow, and the ACL denies the
// flow. In that case it also adds the failed ACL stage.
func (t *tracer) droppedByACL(ctx context.Context) bool {
	// Our own rules also drop packets from sources that are not announced, which has nothing to do with the ACL.
	mayEnforceACL := func(r fw.Rule) bool { return r.Ours && !r.RejectsSource() }
	if !slices.ContainsFunc(t.here.Fates[flowtrace.Request].Drops, mayEnforceACL) {
		return false
	}
	v, err := t.verdict(ctx)
	if err != nil || v.Allow {
		return false
	}
	t.deny(v)
	return true
}

func (t *tracer) verdict(ctx context.Context) (meshtypes.Verdict, error) {
	ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
	defer cancel()
	return t.cfg.ACL.Evaluate(ctx, t.Flow)
}

// deny adds a failed ACL stage and its finding. The stage names the gateway that gave the verdict.
func (t *tracer) deny(v meshtypes.Verdict) {
	t.Stages = append(t.Stages, Stage{stageACL, failed, "denied", v.Gateway})
	t.add(finding.Finding{
		Check: check.ACLDenied, Cause: fmt.Sprintf("the ACL of %s denies it at %s: %s", v.Organisation, v.Gateway, ruleOf(v)),
		Fix: "if it should pass, " + t.howToAllow(v),
	})
}

// howToAllow returns the advice that lets the denied flow pass. The advice depends on the rule that denied the flow.
func (t *tracer) howToAllow(v meshtypes.Verdict) string {
	allow := fmt.Sprintf("allow from %v to %v %s", t.Flow.From, t.Flow.To, t.Flow.Protocol)
	if t.Flow.Port != 0 {
		allow += fmt.Sprintf(" %d", t.Flow.Port)
	}
	if v.Organisation != t.cfg.Registry.OrganisationOf(t.far) { // the source's organisation has denied the flow
		allow = "outbound " + allow
	}
	switch {
	case v.Rule == policy.RuleExitNetworks: // the destination is in a network of the exit, not in the internet
		return "grant that network to " + v.Gateway
	case v.Rule == policy.RuleExitAddress: // the destination is the public address of the exit
		return fmt.Sprintf("add %q to the ACL of %s; a DNAT rule for the port must also match packets from the mesh", allow, v.Organisation)
	case v.Rule == policydb.Pending: // a gateway denies everything until its ACL has arrived
		return "wait for the policy, or run meshd policy set on an issuer of " + v.Organisation
	case policy.IsLocal(v.Rule): // the rule is in the configuration of that gateway, not in the organisation's ACL
		return fmt.Sprintf("put %q before that rule in the meshd.yaml of %s", allow, v.Gateway)
	case v.Line == 0: // no rule has matched
		return fmt.Sprintf("add %q to the ACL, and run meshd policy set on an issuer of %s", allow, v.Organisation)
	}
	return fmt.Sprintf("put %q before that rule, and run meshd policy set on an issuer of %s", allow, v.Organisation)
}

// ruleOf describes the rule of a verdict, with its line if it has a line.
func ruleOf(v meshtypes.Verdict) string {
	rule := fmt.Sprintf("%.200q", v.Rule) // shortened and quoted, because the text may come from another gateway
	if v.Line != 0 {
		return fmt.Sprintf("line %d: %s", v.Line, rule)
	}
	return rule
}
