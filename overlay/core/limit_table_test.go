package core_test

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/generated"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicate"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// TestManualHasTheSizeLimitsOfTheCode compares the table in docs/reference/requirements.md with the constants. "make limits" writes it.
func TestManualHasTheSizeLimitsOfTheCode(t *testing.T) {
	unlisted := make(map[string]int)
	for _, l := range mustOpen(t,
		core.Config{Store: mustInit(t, "a", "10.1.0.1/32"), Device: core.DeviceNone, LocalAddrs: loopback}).Limits() {
		unlisted[l.Name] = l.Max
	}
	gauge := func(name string) int {
		defer delete(unlisted, name)
		return unlisted[name]
	}
	const refused, noTicket = "refused with an error", "new tickets are refused; the issuer warns from 80 %"
	table := "| item | limit | beyond the limit |\n|---|---:|---|\n"
	for _, row := range []struct {
		item   string
		limit  int
		beyond string
	}{
		{"gateways of an organisation", gauge("gateways"), "a gateway that connects takes the place of one that is down (`record.evicted`); else the audit log has the refusal"},
		{"running gateways and open tickets of an organisation", gauge("gateways_and_tickets"), noTicket},
		{"its permanent members, open tickets and revocations of 13 months", gauge("members_and_revocations"), noTicket},
		{"its ledger entries", gauge("ledger_entries"), noTicket},
		{"its revocations", trust.RevocationQuota, "`meshd remove` fails with an error"},
		{"members of one ticket at a time", trust.MaxSlots, "joins are refused; the issuer warns from 80 %"},
		{"leaves of one ticket at a time", trust.MaxLeafSlots, "the same"},
		{"address pools of its tickets for leaves", record.MaxPools, "new tickets are refused"},
		{"leaves of an organisation", gauge("leaves"), "joins are refused"},
		{"sessions of a gateway with leaves, and of a leaf", gauge("leaf_sessions"), "leaves attach to other gateways, and dials fail; the status warns"},
		{"records that one anti-entropy exchange compares", replicate.MaxCompared, "the next exchange continues (`entropy.limited`)"},
		{"bytes of a record that is gossiped", gossip.MaxBroadcast, "its version is gossiped, and the gateways fetch it"},
		{"expired members that a gateway remembers", peers.MaxExpired, "the oldest is dropped, with a warning in the log"},
		{"members of the last 31 days that a gateway remembers", peers.MaxHistory, "the oldest is dropped (`history.evicted`)"},
		{"granted prefixes of a gateway", gauge("granted_prefixes"), refused},
		{"announced prefixes of a gateway", gauge("announced_prefixes"), "configured ones are refused with an error; of learned ones the status warns"},
		{"endpoints of a gateway", gauge("endpoints"), "the best are announced; `meshd_limit_used` shows it"},
		{"prefixes of attached peers in a record", record.MaxAttached, "the status warns if another gateway of the site needs them"},
		{"routes through hosts of the LAN", gauge("lan_routes"), refused},
		{"host names of a gateway", gauge("names"), refused},
		{"plain WireGuard peers of a gateway", wireguard.MaxPeers, refused},
		{"destinations of one sender at a relay, by default", core.DefaultRelayPairs, "the relay drops and counts the packets"},
		{"rules of an ACL", gauge("acl_rules"), refused},
		{"bytes of an ACL", gauge("acl_bytes"), refused},
	} {
		limit := regexp.MustCompile(`(\d)(\d{3})$`).ReplaceAllString(strconv.Itoa(row.limit), "$1,$2")
		table += fmt.Sprintf("| %s | %s | %s |\n", row.item, limit, row.beyond)
	}
	if len(unlisted) > 0 {
		t.Errorf("the table lacks these results of Mesh.Limits: %v", unlisted)
	}
	const page, target = "../../docs/reference/requirements.md", "make limits"
	if os.Getenv("WRITE_LIMITS") != "" {
		if err := generated.Write(page, target, table); err != nil {
			t.Fatal(err)
		}
	}
	if text, err := os.ReadFile(page); err != nil || !strings.Contains(string(text), "\n\n"+table+"\n<!--") {
		t.Errorf("%s (%v) lacks this table; fix: %s\n%s", page, err, target, table)
	}
}
