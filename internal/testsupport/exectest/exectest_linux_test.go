package exectest

import (
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
)

func TestProgramRunsWhileOtherGoroutinesStartProcesses(t *testing.T) {
	// The comment makes each write long enough to overlap the start of another process.
	script := []byte("#!/bin/sh\nexit 0\n#" + strings.Repeat("x", 1<<20))
	var writers sync.WaitGroup
	for range 8 {
		dir := t.TempDir()
		writers.Go(func() {
			for i := range 15 {
				name := filepath.Join(dir, strconv.Itoa(i))
				err := WriteFile(name, script, 0o700)
				if err == nil {
					err = exec.CommandContext(t.Context(), name).Run()
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	writers.Wait()
}
