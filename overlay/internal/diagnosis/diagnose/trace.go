package diagnose

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/internal/system/netcopy"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Stage is one step of a packet towards its destination. JSON-stable.
type Stage struct {
	// Name is route, forwarding, acl, path, far-gateway, far-lan, return or near-lan. For a destination at this site,
	// the single stage lan replaces the four stages from acl to far-lan.
	Name string `json:"name"`
	// State is ok, failed or unknown.
	State string `json:"state"`
	Text  string `json:"text"`
	// Machine is the gateway, or the address of the host in whose LAN the stage is; missing for path.
	Machine string `json:"machine,omitempty"`
}

// The names and states of stages, which Stage documents.
const (
	stageRoute      = "route"
	stageForwarding = "forwarding"
	stageACL        = "acl"
	stagePath       = "path"
	stageFarGateway = "far-gateway"
	stageFarLAN     = "far-lan"
	stageReturn     = "return"
	stageNearLAN    = "near-lan"
	stageLAN        = "lan"

	passed  = "ok"
	failed  = "failed"
	unknown = "unknown"
)

// tracer follows one flow. Service.Trace calls its stage methods in order. Each stage method adds its Stage and findings
// to the Trace, and returns whether the trace continues.
//
// The stages follow a request and its reply:
//
//	route        finds the far gateway, and checks that this host routes the destination into the tunnel
//	forwarding   sends the flow while both gateways observe it, and checks that the requests enter the tunnel
//	acl          evaluates the ACL
//	path         checks the tunnel between the two gateways
//	far-gateway  checks that the requests cross the far gateway
//	far-lan      checks that the destination host answers
//	return       checks that the replies cross this gateway
//	near-lan     checks the routes of the source host
//
// For a destination at this site, the stage lan replaces the stages from acl to far-lan. The state of a stage is unknown
// if the stage could not be tested.
type tracer struct {
	*Service
	Diagnosis
	sourceNamed bool           // the operator has named the source; otherwise the tracer picks a source
	far         *record.Record // the gateway of the destination; for a destination at this site, a gateway of this site
	prefix      netip.Prefix   // the prefix that far announces for the destination; invalid if far is only the exit node

	here        *crossing     // the observation at this gateway; nil if this gateway cannot observe
	farTrace    peerapi.Trace // the answer of far
	farObserved bool          // far has observed the flow
	farErr      error         // why far has not observed the flow
	replyErr    error         // nil if the destination has accepted the flow; else errLost, a refusal, or why the flow was not sent
	tooLarge    bool          // large packets reach far, but not the destination
}

var errLost = errors.New("no answer")

// Trace follows a flow. If the flow has no source, Trace picks a source. It takes up to 20 s.
func (s *Service) Trace(ctx context.Context, flow meshtypes.Flow) Diagnosis {
	s.cfg.Host.Check()
	t := &tracer{Service: s, Diagnosis: Diagnosis{Flow: flow}, sourceNamed: flow.From.IsValid()}
	stages := []func(context.Context) bool{t.source, t.route, t.forwarding, t.acl, t.path, t.farGateway, t.farLAN, t.returnPath}
	for _, stage := range stages {
		if !stage(ctx) {
			break
		}
	}
	return t.Diagnosis
}

// addStage appends a Stage, with the machine at which that stage takes place. It always returns true, so that a stage
// method can return the call to continue the trace.
func (t *tracer) addStage(name, state, format string, args ...any) bool {
	machine := t.name()
	switch name {
	case stageACL, stageFarGateway:
		machine = nameOf(t.far)
	case stagePath:
		machine = ""
	case stageLAN, stageFarLAN:
		machine = t.Flow.To.String()
	case stageNearLAN:
		machine = t.Flow.From.String()
	}
	t.Stages = append(t.Stages, Stage{name, state, fmt.Sprintf(format, args...), machine})
	return true
}

// stop adds a failed stage, and adds the findings as warnings. There must be at least one finding. stop always returns
// false, so that a stage method can return the call to end the trace.
func (t *tracer) stop(name, text string, findings ...finding.Finding) bool {
	t.addStage(name, failed, "%s", text)
	for _, f := range findings {
		f.Note = false
		t.add(f)
	}
	return false
}

// stopsAt adds the findings of an observation, and reports whether they include a warning. For the first warning it adds a
// failed stage: lanStage if the warning is about a LAN, and gatewayStage otherwise.
func (t *tracer) stopsAt(gatewayStage, lanStage string, findings []finding.Finding) bool {
	t.add(findings...)
	at := slices.IndexFunc(findings, isWarning)
	if at < 0 {
		return false
	}
	warning := findings[at]
	stage, where := gatewayStage, ""
	if slices.Contains(lanChecks, warning.Check) && lanStage != gatewayStage {
		stage, where = lanStage, " or in its LAN"
	}
	t.addStage(stage, failed, "%s", warning.Check)
	last := &t.Stages[len(t.Stages)-1]
	last.Text = "the flow stops at " + last.Machine + where + ": " + last.Text
	// If this gateway stops the flow and the finding has no command, add the status warnings about forwarding, which may
	// have a command.
	lacksCommand := warning.Check == check.Routing || (warning.Check == check.FirewallRule && warning.Command == "")
	if last.Machine == t.name() && lacksCommand {
		t.add(t.warnings(blockingChecks)...)
	}
	return true
}

// warnings is Service.warnings without the sysctl command that sets the reverse path filter to loose mode. That command
// would admit more than the traced flow, on a whole interface.
func (t *tracer) warnings(checks []check.Check) []finding.Finding {
	all := t.Service.warnings(checks)
	for i, f := range all {
		if f.Check == check.RPFilter && strings.HasPrefix(f.Command, "sysctl") {
			all[i].Command = ""
		}
	}
	return all
}

// ownLAN runs the stages for a destination at this site: forwarding, lan and return.
func (t *tracer) ownLAN(ctx context.Context) bool {
	// Without a named source, send from this gateway's own address towards the host.
	if r, err := t.cfg.Network.Route(t.Flow.To); !t.sourceNamed && err == nil {
		t.Flow.From = r.Source
	}
	err := errors.New("it has no route to the host")
	if t.Flow.From.IsValid() || !t.cfg.Host.Managed() {
		const askFar = false // the flow passes no other gateway
		err = t.observe(ctx, askFar)
	}
	if err != nil {
		return t.unobserved(ctx, err) && t.destinationStage(stageLAN)
	}
	c := t.here
	if !c.Fates[flowtrace.Request].Seen() {
		return t.notSent(stageForwarding)
	}
	if t.droppedByACL(ctx) || t.stopsAt(stageForwarding, stageForwarding, c.requestFindings()) {
		return false
	}
	const mayPing = true
	findings := c.examineServer(ctx, mayPing)
	for i, f := range findings {
		findings[i] = t.withOwnRoutes(f, t.Flow.To)
	}
	if !slices.ContainsFunc(findings, isAboutGateway) {
		t.addStage(stageForwarding, passed, "%s", t.crossingText(c.in, c.out))
	}
	// The host answers this gateway's own address. Test whether its replies to other sites also come back.
	if _, active := t.cfg.Site.Rank(t.Flow.To); active && c.answered() && !t.sourceNamed && c.out != "" {
		var result Diagnosis
		t.returnRoutes(ctx, &result, t.peersUp(), []netip.Addr{t.Flow.To})
		for i, f := range result.Findings {
			result.Findings[i] = t.withKnownCause(ctx, f, t.cfg.Map.ToLAN(t.Flow.To), c.out)
		}
		findings = result.Findings
		t.Skipped = append(t.Skipped, result.Skipped...)
	}
	if t.stopsAt(stageForwarding, stageLAN, findings) {
		return false
	}
	return t.destinationStage(stageLAN) && t.returnPath(ctx)
}

// destinationStage adds the stage of the destination host when no finding has ended the trace. It reports whether the
// destination has accepted the flow.
func (t *tracer) destinationStage(stage string) bool {
	switch to := t.Flow.To; {
	case t.replyErr == nil:
		return t.addStage(stage, passed, "%v answers", to)
	case netcopy.IsRefused(t.replyErr):
		t.addStage(stage, unknown, "the flow is refused, and no gateway has seen by whom")
		t.add(newFinding(check.PortClosed, "%v, or a firewall on the way, refuses connections to TCP port %d", to, t.Flow.Port))
	case errors.Is(t.replyErr, errors.ErrUnsupported):
		t.addStage(stage, unknown, "not tested: this gateway cannot send such packets; without device tun, give a TCP port with --port")
	case t.Flow.Protocol == "udp":
		t.addStage(stage, unknown, "%v sends no reply, as many UDP services do for a datagram that they do not understand", to)
	default:
		t.addStage(stage, unknown, "no reply comes back, and where the packets stop was not seen")
		if !slices.ContainsFunc(t.Findings, isWarning) {
			t.add(newFinding(check.NoAnswer, "%v does not answer, and no gateway has seen where the flow stops", to))
		}
	}
	return false
}

// returnPath runs the last stages, which follow the replies: through this gateway, and at the source host if the operator
// has named the source. It always ends the trace.
func (t *tracer) returnPath(ctx context.Context) bool {
	c := t.here
	if c == nil || t.stopsAt(stageReturn, stageReturn, c.replyFindings()) {
		return false
	}
	reply := c.Fates[flowtrace.Reply]
	sourceInLAN := c.in != "" && c.in != t.cfg.Interface
	var findings []finding.Finding
	// Test the source if the operator has named it, or if the replies did not leave towards it. A reset from the source
	// has already shown its route.
	if sourceInLAN && !c.clientResets && (t.sourceNamed || reply.Out == "") {
		findings = c.examineClient(ctx)
	}
	if slices.ContainsFunc(findings, isAboutGateway) { // the test of the source has found a fault of this gateway
		return !t.stopsAt(stageReturn, stageNearLAN, findings)
	}
	if reply.Out == "" && c.in != "" { // the replies were not seen to leave, as when they wait for ARP
		t.addStage(stageReturn, passed, "the replies pass %s up to %s", t.name(), c.in)
	} else {
		t.addStage(stageReturn, passed, "%s", strings.Replace(t.crossingText(c.out, c.in), "packets", "replies", 1))
	}
	for i, f := range findings {
		findings[i] = t.withOwnRoutes(f, t.Flow.From)
	}
	switch {
	case !sourceInLAN: // there is no source host to report on
	case !t.sourceNamed:
		t.skip("the routes and the firewall of the source host, which --from names")
	case t.stopsAt(stageReturn, stageNearLAN, findings): // stopsAt has added the failed stage
	case c.clientResets || c.clientPings: // the source has sent a packet for the destination to this gateway
		t.untestedSource(fmt.Sprintf("routes %v through %s", t.Flow.To, t.name()))
	default:
		t.untestedSource("answers no test of its routes")
	}
	return false
}

// untestedSource adds the stage of the source host. This gateway has sent the flow with that host's address, so the host's
// own firewall was not tested. seen says what is known about the host's routes.
func (t *tracer) untestedSource(seen string) {
	t.addStage(stageNearLAN, unknown, "%v %s; whether its own firewall passes the flow was not seen", t.Flow.From, seen)
	test := "run the application there"
	switch t.Flow.Protocol {
	case "tcp":
		test = fmt.Sprintf("run there: nc -vz -w 3 %v %d", t.Flow.To, t.Flow.Port)
	case "icmp":
		test = fmt.Sprintf("run there: ping -c 3 %v", t.Flow.To)
	}
	t.skip("the firewall of %v, in whose name %s has sent the flow; to test it, %s", t.Flow.From, t.name(), test)
}
