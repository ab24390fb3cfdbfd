package systemd

import (
	"context"
	"os/exec"
	"strings"
	"time"
)

// shutdownQueryLimit is how long systemd may take to report its state.
const shutdownQueryLimit = 5 * time.Second

// ShuttingDown reports whether systemd is shutting the machine down. The signal does not tell, because a service gets
// the same signal at a shutdown as for systemctl stop.
func ShuttingDown() bool {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownQueryLimit)
	defer cancel()
	state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // fails in every state but "running"
	return strings.TrimSpace(string(state)) == "stopping"
}
