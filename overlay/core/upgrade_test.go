package core

import (
	"errors"
	"io/fs"
	"log/slog"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func TestLogSaysWhatAnUpgradeChanges(t *testing.T) {
	ran := func(c record.Capabilities) *record.Record { return &record.Record{Capabilities: c} }
	for name, tt := range map[string]struct {
		last                       *record.Record
		file, wantOpened, wantDrop bool
	}{
		"new gateway":                {},
		"0.6.0":                      {last: ran(record.Abilities)},
		"0.5.0":                      {last: ran(record.FollowsDocument), wantDrop: true},
		"0.4.0":                      {last: ran(0), wantOpened: true, wantDrop: true},
		"0.6.0 with old defaults":    {last: ran(record.Abilities | record.KeepsDefaults04), file: true, wantOpened: true},
		"the same without a record":  {file: true, wantOpened: true},
		"the same after a downgrade": {last: ran(record.FollowsDocument), file: true, wantDrop: true},
	} {
		self, _ := statetest.NewCA().Gateway("gw", "lima", "10.2.0.0/24").Identity()
		if tt.file {
			if err := self.Store.Save(state.FileCompatibility, []byte(`"0.4"`)); err != nil {
				t.Fatal(err)
			}
		}
		var log strings.Builder
		logUpgrade(slog.New(slog.NewTextHandler(&log, nil)), self, tt.last)
		if strings.Contains(log.String(), "opened=") != tt.wantOpened || strings.Contains(log.String(), "uplink") != tt.wantDrop {
			t.Errorf("%s: the log has %q", name, &log)
		}
		if _, err := self.Store.Load(state.FileCompatibility); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: the file is left, so the next start would repeat the warning: %v", name, err)
		}
	}
}
