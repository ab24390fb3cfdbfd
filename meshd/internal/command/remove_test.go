package command

import (
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func TestOldGatewayStopsOnlyTheRemovalOfAStolenGateway(t *testing.T) {
	const warning = "gw-old is too old"
	const listing = `{"members": [{"gateway": "gw-a"}], "warning": "` + warning + `"}`
	issuer := &target{cmd: newRemove(), client: ctl.NewClient(serveAnswers(t, listing, "{}"))}
	issuer.Self.Issuer = true
	issuer.cmd.SetContext(t.Context())
	issuer.cmd.SetOut(new(strings.Builder))
	if _, err := checkRemove(issuer, "gw-a", true); err == nil || !strings.Contains(err.Error(), warning+"; nothing was changed") {
		t.Errorf("with --stolen: got %v, want a refusal", err)
	}
	if c, err := checkRemove(issuer, "gw-a", false); err != nil || !slices.Contains(c.effects, "WARNING: "+warning) {
		t.Errorf("without --stolen: got %q and %v, want a warning", c.effects, err)
	}
}
