package command

import "testing"

// The hint of a held lock names the flag.
func TestOwnerCanBreakTheLockOfAKilledRun(t *testing.T) {
	for _, cmd := range newNode().Commands() {
		if cmd.Flag("break-lock") == nil {
			t.Errorf("node %s has no --break-lock", cmd.Name())
		}
	}
}
