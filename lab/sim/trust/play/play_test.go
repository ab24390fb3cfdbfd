package play

import (
	"encoding/json"
	"flag"
	"log/slog"
	"os"
	"testing"
	"testing/cryptotest"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

var (
	piped  = flag.Bool("pipe", false, "read a schedule from standard input, and write the result to standard output")
	logged = flag.Bool("log", false, "write the gateways' logs to standard error")
)

// TestPipe is the program that the simulator starts for each schedule: testing/synctest needs a test.
func TestPipe(t *testing.T) {
	if !*piped {
		return
	}
	var s schedule.Schedule
	if err := json.NewDecoder(os.Stdin).Decode(&s); err != nil {
		t.Fatal(err)
	}
	var log *slog.Logger
	if *logged {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	cryptotest.SetGlobalRandom(t, s.Seed)
	synctest.Test(t, func(t *testing.T) {
		r, err := Run(s, log)
		if err == nil {
			err = json.NewEncoder(os.Stdout).Encode(r)
		}
		if err != nil {
			t.Fatal(err)
		}
		os.Exit(0)
	})
}
