package core_test

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func TestRestoreDoesNotRollThePolicyBack(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	const loose, tight = "allow from any to any tcp 22\ndeny from any to any", "deny from any to any"
	for name, inBackup := range map[string]string{"older policy": loose, "no rules": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, 1, overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
				defer w.stop()
				o, first := w.kyoto()
				kyoto := w.oneMore() // the only gateway of its organisation
				_, err := core.Join(t.Context(), w.stores[kyoto],
					w.mustTicket(core.TicketRequest{Site: o.Name, SitePrefix: o.SitePrefix, Prefixes: o.Ranges}),
					core.JoinOptions{ListenPacket: w.config(kyoto).ListenPacket, First: first})
				w.must(err)
				w.start(kyoto)
				set := func(text string) {
					d := core.Document{Organisation: o.Name, Issuers: []core.Signer{{Gateway: "gw-kyoto-main"}}, ACL: text}
					d.Imports = []core.Import{{Prefix: netip.MustParsePrefix("10.0.0.0/16")}}
					_, err := w.applyFile(kyoto, core.OrganisationFile{Document: d}, core.FileOptions{})
					w.must(err)
					time.Sleep(5 * time.Second) // virtual: the peer has the record
				}
				startFrom := func(store *core.MemStore) {
					w.lose(kyoto)
					w.stores[kyoto] = store
					w.start(kyoto)
					time.Sleep(2 * time.Second) // virtual
				}
				expect := func(when string, closed bool) {
					t.Helper()
					v, err := w.judge(kyoto, "10.0.0.1", "10.20.1.1")
					warnings := strings.Join(w.meshes[kyoto].Status().Warnings, "\n")
					if err != nil || v.Allow == closed || strings.Contains(warnings, "older backup") != closed || (w.meshes[kyoto].Trust().Policy().Missing != "") != closed {
						t.Fatalf("%s: %+v, %v; want closed %t; warnings: %s", when, v, err, closed, warnings)
					}
				}
				set(inBackup)
				backup := w.stores[kyoto].Clone()
				startFrom(backup.Clone())
				expect("after the restore of a current backup", false)

				backup = w.stores[kyoto].Clone()
				set(tight)
				startFrom(backup.Clone())
				expect("after the restore", true)
				startFrom(w.stores[kyoto])
				expect("after a restart", true)
				startFrom(backup.Clone())
				expect("after a second restore", true)
				w.refuses(w.meshes[kyoto].Trust().SetPolicy(loose), "use meshd apply")
				set(loose)
				expect("after a new policy", false)
				startFrom(w.stores[kyoto])
				expect("after a new policy and a restart", false)

				backup = w.stores[kyoto].Clone()
				set(tight)
				end := w.meshes[kyoto].Status().Self.NotAfter
				w.must(w.meshes[0].Close())
				w.lose(kyoto)
				time.Sleep(time.Until(end) * 6 / 10) // virtual: the certificate is due for renewal
				w.stores[kyoto] = backup
				w.start(0)
				w.start(kyoto)
				testwait.Within(t, 5*time.Minute, "the certificate is renewed", func() bool { return w.meshes[kyoto].Status().Self.NotAfter.After(end) })
				expect("after the restore of a backup that is due for renewal", true)

				set(loose)
				backup = w.stores[kyoto].Clone()
				set(tight)
				end = w.meshes[kyoto].Status().Self.NotAfter
				w.lose(0)
				w.lose(kyoto)
				time.Sleep(time.Until(end) * 6 / 10) // virtual
				w.stores[kyoto] = backup
				w.start(kyoto)
				testwait.Within(t, 5*time.Minute, "it renews alone", func() bool { return w.meshes[kyoto].Status().Self.NotAfter.After(end) })
				w.start(0)
				w.warns(kyoto, "older backup")
				expect("after a restore and a renewal before any peer answered", true)

				// The lost policy may have had other imports, so outbound connections stop too.
				if v, err := w.judge(kyoto, "10.20.1.1", "10.0.0.1"); err != nil || v.Allow {
					t.Errorf("outbound: %+v, %v", v, err)
				}
			})
		})
	}
}

func TestRestoredIssuerFetchesThePolicyFromAMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
		defer w.stop()
		w.start(1)
		const text = "deny from any to any tcp 23"
		backup := w.stores[0].Clone()
		w.must(w.meshes[0].Trust().SetPolicy(text))
		testwait.Within(t, time.Minute, "the member has the policy", func() bool { return w.meshes[1].Trust().Policy().Text == text })
		w.lose(0)
		w.stores[0] = backup
		w.start(0)
		testwait.Within(t, 10*time.Second, "the issuer enforces the policy", func() bool {
			v, _ := w.judge(0, "10.1.0.1", "10.0.0.1")
			return v.Allow && w.meshes[0].Trust().Policy().Text == text
		})
	})
}

func TestRevokedPeerKeySurvivesARestore(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		key := [32]byte{1}
		revoked := func() bool { return w.meshes[1].Trust().PeerKeyRevoked(key) }
		backup := w.stores[1].Clone()
		w.meshes[1].Trust().SetPeerKeyRevoked(key, true)
		for range 2 { // only the first restored record has a higher sequence number than the peers know
			time.Sleep(5 * time.Second) // virtual: the peers have the record
			w.lose(1)
			w.stores[1] = backup.Clone()
			w.start(1)
			w.until(10*time.Second, "the key is revoked again", revoked)
			if w.restart(1); !revoked() {
				t.Fatal("a restart forgets the revocation")
			}
		}
	})
}
