//go:build unix

package command

import (
	"os"
	"os/signal"
	"syscall"
)

// notifyRestart relays the signal that stops the daemon for a restart.
func notifyRestart(c chan<- os.Signal) { signal.Notify(c, syscall.SIGUSR2) }
