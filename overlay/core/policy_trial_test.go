package core_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestUnconfirmedPolicyIsRolledBackAlsoAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTrio(t)
		defer w.stop()
		const good, bad, worse = "deny from any to any tcp 23", "deny from any to any tcp", "deny from any to any"
		issuer := func() *core.Trust { return w.meshes[0].Trust() }
		after := func(d time.Duration, want string) {
			t.Helper()
			time.Sleep(d) // virtual
			if got := w.meshes[2].Trust().Policy().Text; got != want {
				t.Fatalf("the policy is %q, want %q", got, want)
			}
		}
		w.must(issuer().SetPolicyUnconfirmed(good, time.Minute))
		w.must(issuer().ConfirmPolicy())
		w.restart(0)
		after(2*time.Minute, good)

		w.must(issuer().SetPolicyUnconfirmed(bad, time.Minute))
		w.must(issuer().SetPolicyUnconfirmed(worse, 2*time.Minute))
		w.restart(0)
		after(110*time.Second, worse)
		if issuer().Policy().RollbackAt.IsZero() {
			t.Error("the deadline is not shown")
		}
		after(15*time.Second, good)
		if err := issuer().ConfirmPolicy(); !errors.Is(err, core.ErrNothingToConfirm) {
			t.Errorf("a late confirmation: %v", err)
		}

		w.must(issuer().SetPolicyUnconfirmed(worse, time.Minute))
		w.mustPolice(0, bad)
		after(2*time.Minute, bad)

		w.must(issuer().SetPolicyUnconfirmed(worse, time.Minute))
		after(10*time.Second, worse)
		w.must(w.meshes[0].Close())
		after(2*time.Minute, worse)
		w.restart(0)
		after(30*time.Second, bad)
	})
}

func TestSecondIssuerDoesNotRollBackToAnUnconfirmedPolicy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newTrio(t)
		defer w.stop()
		first, second, other := w.meshes[0].Trust(), w.meshes[1].Trust(), w.meshes[2].Trust()
		w.must(first.AddIssuer(t.Context(), "gw-site1"))
		time.Sleep(time.Minute) // virtual
		w.must(first.SetPolicyUnconfirmed("deny from any to any", time.Hour))
		w.until(time.Minute, "all know of the rollback", func() bool { return second.Policy().Unconfirmed && other.Policy().Unconfirmed })
		w.refuses(second.SetPolicyUnconfirmed("deny from any to any tcp", time.Minute), "not confirmed")
		w.must(first.ConfirmPolicy())
		w.until(time.Minute, "the confirmation is known", func() bool { return !second.Policy().Unconfirmed })
		w.must(second.SetPolicyUnconfirmed("deny from any to any tcp", time.Minute))
	})
}
