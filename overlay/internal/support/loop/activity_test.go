package loop

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

func TestIdleLoopsShareTheirWakeUps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		activity := NewActivity(nil, nil)
		time.Sleep(IdleAfter)
		for range 1000 {
			time.Sleep(rand.N(time.Minute))
			began := time.Now()
			activity.Sleep(t.Context(), 1+rand.N(IdleInterval-1))
			slept := time.Since(began)
			shared := time.Now().Truncate(IdleInterval).Equal(time.Now())
			if !shared || slept < alignmentSlack || slept > IdleInterval+alignmentSlack {
				t.Fatalf("a pause from %v lasted %v", began, slept)
			}
		}
	})
}

func TestLoopFollowsActivityWithinItsUsualPause(t *testing.T) {
	for range 1000 {
		synctest.Test(t, func(t *testing.T) {
			activity := NewActivity(nil, nil)
			pause := time.Second + rand.N(2*time.Second)
			delay := rand.N(4 * IdleAfter)
			noted := time.Now().Add(delay)
			time.AfterFunc(delay, activity.Note)
			for last := noted; time.Since(noted) < IdleAfter && activity.Sleep(t.Context(), pause); {
				if late := time.Since(last); late > pause {
					t.Fatalf("activity after %v: a pause of %v lasted %v", delay, pause, late)
				}
				if time.Now().After(noted) {
					last = time.Now()
				}
			}
		})
	}
}

func TestPollingSlowsDownUnderOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slack = 3 * time.Second
		began := time.Now()
		NewActivity(func() time.Duration { return slack }, nil).Sleep(t.Context(), time.Second)
		if slept := time.Since(began); slept != time.Second+slackFactor*slack {
			t.Errorf("slept for %v, want %v", slept, time.Second+slackFactor*slack)
		}
	})
}

func TestIdleLoopsOfALargeMeshRunLessOften(t *testing.T) {
	for gateways, want := range map[int]time.Duration{2: IdleInterval, 100: 30 * time.Second, 1000: Upkeep} {
		synctest.Test(t, func(t *testing.T) {
			activity := NewActivity(nil, func() int { return gateways })
			time.Sleep(IdleAfter)
			began := time.Now()
			if activity.Sleep(t.Context(), time.Second); time.Since(began) != want {
				t.Errorf("%d gateways: slept for %v, want %v", gateways, time.Since(began), want)
			}
		})
	}
}

func TestPollingOfALargeMeshIsRarer(t *testing.T) {
	for gateways, want := range map[int]time.Duration{2: time.Second, 60: 3 * time.Second, 200: IdleInterval, 2000: 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			if got := NewActivity(nil, func() int { return gateways }).Poll(time.Second); got != want {
				t.Errorf("%d gateways: got %v, want %v", gateways, got, want)
			}
		})
	}
}
