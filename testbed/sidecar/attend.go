package sidecar

import (
	"context"
	"errors"
	"os"
	"time"
)

// attend is the sidecar's own part of the recording. Until ctx ends, it scrapes the pod's Prometheus endpoints, and it
// journals the TCP settings and the stalls, in which the sidecar did not run. address is the pod's IP address.
//
// If ctx ends during the run, the pod is being deleted. attend then keeps the sidecar running until the command record has
// sent the last probes and the last output of the programs.
func (v volumes) attend(ctx context.Context, scrapes []Scrape, address string) error {
	if err := v.journal(Entry{TCP: readTCPSettings()}); err != nil {
		return err
	}
	for _, s := range scrapes {
		go v.scrape(ctx, s, address)
	}
	lock, err := v.holdLock() // the command record waits for this lock, and so for the last entry of watchForStalls
	if err != nil {
		return err
	}
	if err := errors.Join(v.watchForStalls(ctx, after), lock.Close()); err != nil {
		return err
	}
	<-ctx.Done()
	c, hasControl := v.control()
	runIsInProgress := hasControl && !c.Stop
	if !runIsInProgress {
		return nil
	}
	defer time.Sleep(3 * interval) // gives record time for its last frames
	err = os.WriteFile(v.runPath(deletedFile), nil, 0o644)
	return errors.Join(err, v.awaitPrograms(context.WithoutCancel(ctx))) // the kubelet ends the wait after the grace period
}
