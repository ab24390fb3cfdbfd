package cli

import (
	"context"
	"os"
	"os/signal"
	"slices"
	"syscall"
)

// Signals derives a context that SIGINT or SIGTERM cancels; context.Cause then names the signal. A second signal is not
// caught, and ends the process at once. A signal that was ignored when the process started (nohup, a shell's background
// job) stays ignored. The caller must call the returned function, which stops catching the signals.
func Signals(parent context.Context) (context.Context, context.CancelFunc) {
	watched := slices.DeleteFunc([]os.Signal{os.Interrupt, syscall.SIGTERM}, signal.Ignored)
	if len(watched) == 0 {
		return context.WithCancel(parent) // With an empty list, NotifyContext would catch all signals.
	}
	ctx, stop := signal.NotifyContext(parent, watched...)
	context.AfterFunc(ctx, stop) // After the first signal, the default handling applies again.
	return ctx, stop
}
