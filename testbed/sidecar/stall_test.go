package sidecar

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestJournalAccountsForAllTimeButTheStalls(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			v := volumes(t.TempDir())
			if err := os.MkdirAll(filepath.Dir(v.runPath(JournalFile)), 0o755); err != nil {
				t.Fatal(err)
			}
			random := rand.New(rand.NewPCG(seed, 0))
			var want time.Duration
			ticks := 0
			err := v.watchForStalls(t.Context(), func(d time.Duration) <-chan time.Time {
				if ticks++; ticks == 30 {
					_ = os.WriteFile(v.runPath(controlFile), []byte(`{"stop": true}`), 0o644)
				}
				if random.IntN(3) == 0 {
					return time.After(d + time.Second + time.Duration(random.Int64N(int64(time.Hour))))
				}
				d += time.Duration(random.Int64N(int64(100 * time.Millisecond)))
				want += d
				return time.After(d)
			})
			text, _ := os.ReadFile(v.runPath(JournalFile))
			var got time.Duration
			var last Entry
			for line := range bytes.Lines(text) {
				if err := json.Unmarshal(line, &last); err != nil {
					t.Fatal(err)
				}
				got += last.Time.Sub(last.Awake.Since)
			}
			if err != nil || got != want || !last.Awake.ToEnd {
				t.Errorf("seed %d: awake for %v, want %v: %v\n%s", seed, got, want, err, text)
			}
		})
	}
}
