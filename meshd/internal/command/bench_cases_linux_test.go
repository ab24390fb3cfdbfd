package command

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// benchCase is one thing that a user waits for. benchMesh.step describes the lines.
type benchCase struct {
	line    string
	variant string   // tells apart the cases of one command
	before  []string // steps that are not measured
	after   []string // steps that undo the changes; new files are deleted anyway
	changes bool     // no step undoes the changes, so the next case needs a restored mesh
	exit    int      // an exit code that is accepted besides 0
}

// These are the steps that several cases need.
var (
	withStandby     = []string{"member site0 " + benchPrefixes, "await 'gw-site0-2 +up' status"}
	withTicket      = []string{"ticket --site new --prefix 10.2.0.0/24 >ticket"}
	withRouteSet    = []string{"routeset put pods <pods.json"}
	withGrant       = []string{"grants add gw-site1 10.2.0.0/24", "await 10.2.0.0/24 routes"}
	withSecondGrant = []string{"member second --prefix 10.2.0.0/24 --prefix 10.2.1.0/24", "await 'gw-second +up' status"}
	withIssuer      = []string{"issuer add gw-site1", "await 'gw-site1' issuer list"}
	withRollback    = []string{"edit acl", "policy set acl --confirm-within 1h"}
	withEditedFile  = []string{"export >old.yaml", "export >new.yaml", "edit new.yaml"}
	withOfflineRoot = []string{"authority export root.age <passphrase"}
	withRequest     = slices.Concat(withOfflineRoot, []string{"certificate request >request"})
	withSignature   = slices.Concat(withRequest, []string{"certificate sign request --authority root.age <passphrase"})
	withOtherOrg    = []string{"organisation other", "await other organisations"}
	withBackup      = []string{"backup backup.age --identity backup.key"}
	withLostState   = slices.Concat(withBackup, []string{"stop", "cleanup", "erase state"})
	withImpairment  = []string{"impair set --to * --delay 10ms"}

	thenCancelTicket    = []string{"tickets cancel new"}
	thenDeleteRouteSet  = []string{"routeset delete pods"}
	thenImportRoot      = []string{"authority import root.age <passphrase"}
	thenClearImpairment = []string{"impair clear"}
)

var benchCommands = []benchCase{
	{line: "init --state new --mesh new --site new --prefix 10.2.0.0/24"},
	{line: "ticket --site new --prefix 10.2.0.0/24", after: thenCancelTicket},
	{line: "join --state new --config peer.yaml - <ticket", before: withTicket, changes: true},
	{line: "run", before: []string{"stop"}, changes: true},
	{line: "check"},
	{line: "schema"},
	{line: "reload"},
	{line: "unit --program /usr/bin/meshd"},
	{line: withBackup[0]},
	{line: "restore backup.age --identity backup.key", before: withLostState, changes: true},
	{line: "killswitch", before: []string{"stop"}, changes: true},
	{line: "cleanup", before: []string{"stop"}, changes: true},

	{line: "status"},
	{line: "status --json", variant: "--json"},
	{line: "doctor", exit: cli.ExitFaults},
	{line: "doctor --all", variant: "--all", exit: cli.ExitFaults},
	{line: "doctor --to gw-site1", variant: "--to", exit: cli.ExitFaults},
	{line: "health", exit: cli.ExitFailed},
	{line: "routes"},
	{line: "names"},
	{line: "matrix"},
	{line: "ping -c 1 gw-site1"},
	{line: "connect " + benchPeerEndpoint},
	{line: "events"},
	{line: "bugreport --anonymise --log acl -o -"},
	{line: "version"},

	{line: withRouteSet[0], after: thenDeleteRouteSet},
	{line: "routeset list", before: withRouteSet, after: thenDeleteRouteSet},
	{line: "routeset show pods", before: withRouteSet, after: thenDeleteRouteSet},
	{line: "routeset delete pods", before: withRouteSet},
	{line: "drain --wait 0", before: withStandby, changes: true},
	{line: "policy show"},
	{line: "policy hits"},
	{line: "policy test site1 site0 tcp 443"},
	{line: "policy set acl", before: []string{"edit acl"}, changes: true},
	{line: "policy confirm", before: withRollback, changes: true},
	{line: "policy clear", changes: true},

	{line: "export"},
	{line: "plan new.yaml", before: withEditedFile, exit: cli.ExitFaults},
	{line: "plan --from old.yaml new.yaml", variant: "--from", before: withEditedFile, exit: cli.ExitFaults},
	{line: "apply new.yaml", before: withEditedFile, changes: true},

	{line: "tickets"},
	{line: "tickets cancel new", before: withTicket},
	{line: "grants"},
	{line: withGrant[0], changes: true},
	{line: "grants release gw-site1 10.2.0.0/24", before: withGrant, changes: true},
	{line: "grants move gw-site1 10.2.0.0/24", before: withSecondGrant, changes: true},
	{line: "organisations"},
	{line: "key"},
	{line: "remove gw-site1", changes: true},
	{line: "replace gw-site1", after: []string{"tickets cancel gw-site1"}},
	{line: "leave", before: withIssuer, changes: true},

	{line: "issuer list"},
	{line: withIssuer[0], changes: true},
	{line: "authority show"},
	{line: "authority new part.age <passphrase"},
	{line: withOfflineRoot[0], after: thenImportRoot},
	{line: "authority import root.age <passphrase", before: withOfflineRoot},
	{line: "certificate request", before: withOfflineRoot, after: thenImportRoot},
	{line: "certificate show request", before: withRequest, after: thenImportRoot},
	{line: "certificate sign request --authority root.age <passphrase", before: withRequest, after: thenImportRoot},
	{line: "certificate install request", before: withSignature, changes: true},
	{line: "rotate gateway", changes: true},
	{line: "rotate authority <secret", changes: true},
	{line: "recover <secret", changes: true},

	{line: "openvpn --import tunnel.conf -o imported.yaml"},
	{line: "vyos router --config router.yaml --vyos-version 1.4"},
	{line: "wireguard phone --show-key"},

	{line: withImpairment[0], after: thenClearImpairment},
	{line: "impair show", before: withImpairment, after: thenClearImpairment},
	{line: "impair clear", before: withImpairment},
	{line: "impair replay pair.json", before: []string{"planet import pair.csv pair.csv --unit ms --every 500ms -o pair.json"}},
	{line: "record - --for 1s --every 100ms"},
	{line: "planet import rtts.csv --unit ms"},
	{line: "planet show planet.json"},
	{line: "planet export planet.json"},
}

var benchRequests = []benchCase{
	{line: "GET /v1/about"},
	{line: "GET /v1/status?peerFindings=true"},
	{line: "GET /v1/health"},
	{line: "GET /v1/routes"},
	{line: "GET /v1/names"},
	{line: "GET /v1/events"},
	{line: "GET /v1/profiles/heap"},
	{line: "POST /v1/reload"},
	{line: "PUT /v1/drain", before: withStandby, changes: true},
	{line: "DELETE /v1/drain"},

	{line: "GET /v1/matrix"},
	{line: `POST /v1/matrix/hosts {"hosts":["10.1.0.1"]}`},
	{line: `POST /v1/ping {"to":"gw-site1"}`},
	{line: `POST /v1/connect {"to":["` + benchPeerEndpoint + `"]}`},
	{line: "POST /v1/diagnose {}"},
	{line: "GET /v1/findings"},
	{line: `POST /v1/impair {"all":true}`},
	{line: `POST /v1/measure {"probes":5,"gapNanos":10000000}`},

	{line: "GET /v1/routesets"},
	{line: "GET /v1/routesets/pods", before: withRouteSet, after: thenDeleteRouteSet},
	{line: "PUT /v1/routesets/pods <pods.json", after: thenDeleteRouteSet},
	{line: "DELETE /v1/routesets/pods", before: withRouteSet},
	{line: "GET /v1/peerkeys"},
	{line: "POST /v1/peerkeys/phone {}"},

	{line: "GET /v1/tickets"},
	{line: `POST /v1/tickets {"site":"new","prefixes":["10.2.0.0/24"]}`, after: thenCancelTicket},
	{line: "DELETE /v1/tickets/$id", before: []string{"ticket --site new --prefix 10.2.0.0/24 --json >ticket", "field id <ticket >id"}},
	{line: "GET /v1/grants"},
	{line: `POST /v1/grants {"gateway":"gw-site1","prefixes":["10.2.0.0/24"]}`, changes: true},
	{line: `DELETE /v1/grants {"gateway":"gw-site1","prefixes":["10.2.0.0/24"]}`, before: withGrant, changes: true},
	{line: `POST /v1/grants/move {"gateway":"gw-site1","prefixes":["10.2.0.0/24"]}`, before: withSecondGrant, changes: true},
	{line: "GET /v1/members/gw-site1"},
	{line: "DELETE /v1/members/gw-site1", changes: true},

	{line: "PUT /v1/issuers/gw-site1", changes: true},
	{line: "DELETE /v1/issuers/gw-site1", before: withIssuer, changes: true},
	{line: "POST /v1/leave", before: withIssuer, changes: true},
	{line: `POST /v1/recover {"secret":"$secret"}`},
	{line: "GET /v1/audit"},

	{line: "GET /v1/policy"},
	{line: "GET /v1/policy/hits"},
	{line: `POST /v1/policy {"text":"$acl"}`},
	{line: `PUT /v1/policy {"text":"$acl"}`, before: []string{"edit acl"}, changes: true},
	{line: "POST /v1/policy/confirm", before: withRollback, changes: true},
	{line: `POST /v1/verdict {"from":"10.1.1.7","to":"10.1.0.7","protocol":"tcp","port":443}`},

	{line: "GET /v1/document"},
	{line: "POST /v1/document <document", before: []string{"GET /v1/document >document", "edit document"}},
	{line: "GET /v1/file"},
	{line: "POST /v1/file <file", before: []string{"GET /v1/file >file", "without outside <file >file", "edit file"}},
	{line: "PUT /v1/file <file", before: []string{"GET /v1/file >file", "without outside <file >file", "edit file"}, changes: true},

	{line: "POST /v1/authority"},
	{line: "DELETE /v1/authority <root", before: []string{"POST /v1/authority >root"}, after: []string{"PUT /v1/authority <root"}},
	{line: "PUT /v1/authority <root", before: []string{"POST /v1/authority >root", "DELETE /v1/authority <root"}},
	{line: "POST /v1/papers {}", before: withOfflineRoot, after: thenImportRoot},
	{line: `PUT /v1/papers {"text":"$request"}`, before: withSignature, changes: true},
	{line: `DELETE /v1/organisations {"text":"other"}`, before: withOtherOrg, changes: true},
	{line: "POST /v1/rotate", changes: true},

	{line: "GET /view.json", before: []string{"pause"}}, // until the page's cache has expired
	{line: "GET /metrics"},
}

// name returns the command or the pattern of the route.
func (c benchCase) name() string {
	words := strings.Fields(c.line)
	if !isRequest(words) {
		cmd, _, _ := newRoot().Find(words)
		return cmd.CommandPath()
	}
	mux := http.NewServeMux()
	for _, pattern := range slices.Concat(ctl.Patterns(), []string{"GET /view.json", "GET /metrics"}) {
		mux.Handle(pattern, http.NotFoundHandler())
	}
	_, pattern := mux.Handler(httptest.NewRequest(words[0], words[1], nil))
	return pattern
}

func isRequest(words []string) bool { return words[0] == strings.ToUpper(words[0]) }

func TestEveryCommandAndRouteHasABenchmark(t *testing.T) {
	want := slices.Concat(ctl.Patterns(), []string{"GET /view.json", "GET /metrics"})
	for _, cmd := range allCommands(newRoot()) {
		if cmd.Runnable() && !strings.HasPrefix(cmd.Short, "The same as ") {
			want = append(want, cmd.CommandPath())
		}
	}
	var got []string
	for _, c := range slices.Concat(benchCommands, benchRequests) {
		got = append(got, c.name())
		if !slices.Contains(want, c.name()) {
			t.Errorf("the benchmark %q names no command or route", c.line)
		}
	}
	for _, name := range want {
		if !slices.Contains(got, name) {
			t.Errorf("%s has no benchmark; add one to bench_cases_linux_test.go", name)
		}
	}
}
