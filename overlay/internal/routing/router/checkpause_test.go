package router

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

func TestOnlyANewACLEndsThePauseAfterASlowCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, err := openFirewall(Config{KeepHost: true})
		if err != nil {
			t.Fatal(err)
		}
		h := &kernel{fw: f}
		h.installed.Store(new(State))
		var checks atomic.Int32
		go f.runChecks(t.Context(), func() {
			if checks.Add(1) == 1 {
				time.Sleep(time.Second) // virtual
			}
		})
		h.aclInstalled(&State{MTU: 1400})
		time.Sleep(2 * time.Second) // virtual
		if n := checks.Load(); n != 1 {
			t.Errorf("%d checks with the same ACL, want 1", n)
		}
		h.aclInstalled(&State{Filter: policy.Filter{Rules: []policy.Rule{{Protocol: policy.UDP}}}})
		time.Sleep(2 * rulesPause) // virtual
		if n := checks.Load(); n != 2 {
			t.Errorf("%d checks after a new ACL, want 2", n)
		}
	})
}
