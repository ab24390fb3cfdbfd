package main

import (
	"fmt"
	"os/exec"
)

// watchProcessGroup reports whether a signal such as Ctrl-C has reached the process group while the function ran.
//
// Go delivers a signal to this program some time after the kernel has sent it, and a command can end before that.
// The command's exit status is no proof either: GNU make sometimes exits with status 2 after Ctrl-C.
// An idle cat in the same process group has no handler, so the kernel ends that cat when it sends the signal.
func watchProcessGroup(run func()) (signalled bool, err error) {
	idle := exec.Command("cat")
	input, err := idle.StdinPipe()
	if err != nil {
		return false, err
	}
	if err := idle.Start(); err != nil {
		return false, fmt.Errorf("watch for Ctrl-C: %w", err)
	}
	run()
	if err := input.Close(); err != nil {
		return false, err
	}
	return idle.Wait() != nil, nil
}
