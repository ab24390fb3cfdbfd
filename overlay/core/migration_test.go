package core_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// savedState has the files of stopped gateways that a release wrote in virtual time, and an open ticket
// for 10.9.0.0/16. Gateways 0 to 2 have run, and 3 has only joined; 2 was granted 10.22.0.0/16 while it was down.
// With 0.2.0, gateway 1 is an issuer, 2 has rotated its keys and given up 10.23.0.0/16, 4 was removed, and an
// organisation has 10.20.0.0/16. With 0.3.0, the mesh also has an ACL, and gateway 2 never had 10.23.0.0/16.
// With 0.4.0, gateway 1 also has the exit role and a domain, and a ticket for leaves is open.
// With 0.5.0, the ACL is part of a document that denies by default, and gateway 0 has revoked the key of a phone.
type savedState struct {
	Stores []map[string][]byte `json:"stores"`
	Ticket string              `json:"ticket"`
}

func stateFile(release string) string { return "testdata/state-" + release + ".json" }

// recordedReleases returns the numbers of the releases that have a state file. The first is 0.1.0.
func recordedReleases(t *testing.T) (releases []string) {
	t.Helper()
	files, err := filepath.Glob(stateFile("*"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no state is recorded: %v", err)
	}
	for _, file := range files {
		releases = append(releases, strings.TrimSuffix(strings.TrimPrefix(filepath.Base(file), "state-"), ".json"))
	}
	return releases
}

func releasedState(t *testing.T, release string) (saved savedState) {
	t.Helper()
	text, err := os.ReadFile(stateFile(release))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &saved); err != nil {
		t.Fatal(err)
	}
	return saved
}

// savedWorld returns the stopped gateways of a saved state, and its open ticket.
func savedWorld(t *testing.T, saved savedState) (*world, core.Ticket) {
	w := &world{t: t, network: overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})}
	for _, files := range saved.Stores {
		store := w.stores[w.oneMore()]
		for name, content := range files {
			w.must(store.Save(name, content))
		}
	}
	ticket, err := core.ParseTicket(saved.Ticket)
	w.must(err)
	time.Sleep(time.Hour) // virtual: past the time of the files
	return w, ticket
}

func TestStateOfEveryReleaseOpensWhole(t *testing.T) {
	t.Parallel()
	for _, release := range recordedReleases(t) {
		t.Run(release, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { checkOpensWhole(t, release, releasedState(t, release)) })
		})
	}
}

func checkOpensWhole(t *testing.T, release string, saved savedState) {
	w, ticket := savedWorld(t, saved)
	defer w.stop()
	w.start(0)
	var got []string
	for _, m := range w.issuer(0).Members() {
		got = append(got, fmt.Sprint(m.Gateway, " ", texts(m.Prefixes)))
	}
	want := []string{"gw-site0 10.0.0.0/16", "gw-site1 10.1.0.0/16", "gw-site2 10.2.0.0/16 10.22.0.0/16", "gw-site3 10.3.0.0/16"}
	if release == "0.2.0" {
		want[2] += " 10.23.0.0/16" // it stopped before the issuer had its record without that prefix
	}
	if !slices.Equal(got, want) {
		t.Errorf("members %q, want %q", got, want)
	}
	if got := w.meshes[0].Trust().Policy().Text; release >= "0.3.0" && !strings.HasPrefix(got, "deny from any to any tcp 23\n") {
		t.Errorf("the ACL is %q", got)
	}
	w.restart(0) // from the new format
	if release >= "0.4.0" {
		checkRolesAndLeafTicket(w)
	}
	if release >= "0.5.0" {
		checkDocumentAndRevokedPhone(w)
	}
	w.start(1)
	w.start(2)
	for _, taken := range []string{"10.3.0.0/24", "10.9.0.0/24", "10.22.0.0/24"} {
		_, err := w.meshes[0].Ticket(core.TicketRequest{Site: "other", Prefixes: mustPrefixes(t, taken)})
		if !errors.As(err, new(*core.OverlapError)) {
			t.Errorf("ticket for %s: %v", taken, err)
		}
	}
	_, err := w.join(joiner, new(core.MemStore), ticket)
	w.must(err)
	w.until(2*time.Minute, "the pending grant arrives", func() bool {
		return texts(w.meshes[2].Status().Self.Granted) == "10.2.0.0/16 10.22.0.0/16"
	})
}

func checkRolesAndLeafTicket(w *world) {
	member := w.issuer(0).Members()[1]
	if !member.Exit || !slices.Equal(member.Domains, []string{"corp.example"}) {
		w.t.Errorf("gateway 1 has lost its exit role or its domain: %+v", member)
	}
	tickets := w.issuer(0).Tickets()
	if !slices.ContainsFunc(tickets, func(ticket core.TicketStatus) bool { return ticket.Leaf }) {
		w.t.Errorf("the ticket for leaves is missing: %+v", tickets)
	}
}

func checkDocumentAndRevokedPhone(w *world) {
	trust := w.meshes[0].Trust()
	document, err := trust.Document(w.t.Context())
	w.must(err)
	if !document.DefaultDeny || len(document.Issuers) != 2 {
		w.t.Errorf("the document has lost its default verdict or a signer: %+v", document)
	}
	if !trust.PeerKeyRevoked([32]byte{1}) {
		w.t.Error("the key of the phone is no longer revoked")
	}
}

// Release 0.2.0 kept only the name of a removed gateway, and forgot an organisation with its last certificate.
func TestRemovalAndOrganisationOfAReleaseOutlastTheirCertificates(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, release := range recordedReleases(t)[1:] { // 0.1.0 has neither
		t.Run(release, func(t *testing.T) { checkRemovalAndOrganisation(t, release) })
	}
}

func checkRemovalAndOrganisation(t *testing.T, release string) {
	synctest.Test(t, func(t *testing.T) {
		w, _ := savedWorld(t, releasedState(t, release))
		defer w.stop()
		removed, _ := core.Existing(w.stores[4])
		time.Sleep(time.Until(removed.NotAfter) + 70*day) // virtual; the lifetime of certificates differs between releases
		for _, i := range []int{0, 1, 2, 4} {
			w.start(i)
		}
		w.routesTo("10.2.0.0/16", "gw-site2", 0, 1)
		time.Sleep(90 * time.Second) // virtual
		if end := w.meshes[4].Status().Self.NotAfter; end.After(time.Now()) {
			t.Errorf("the removed gateway was renewed until %v", end)
		}
		_, err := w.meshes[1].Ticket(core.TicketRequest{Site: "other", Prefixes: mustPrefixes(t, "10.20.7.0/24")})
		w.refuses(err, "overlaps range")
	})
}
