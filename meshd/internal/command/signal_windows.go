package command

import "os"

// notifyRestart does nothing: Windows has no SIGUSR2.
func notifyRestart(chan<- os.Signal) {}
