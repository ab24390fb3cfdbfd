package command

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// Most of the heap is buffer space for the largest packets. That space is never touched, and so takes no physical memory.
// Go's default would let garbage grow to the size of that heap, and garbage does take memory. Forwarding allocates nothing,
// so a low GOGC does not slow it down. The control plane does allocate, so it gets the default for as long as it is busy.
const (
	quietGCPercent = 15
	busyGCPercent  = 100
	// The control plane is quiet while it allocates less than quietBytes in each gcWindow.
	gcWindow   = 5 * time.Second
	quietBytes = 4 << 20 // about one collection at quietGCPercent
	// A process that waits for the CPU allocates slowly too, and cannot afford more collections. A slow collection shows that.
	starvedCollection = 500 * time.Millisecond
	starvedPause      = time.Minute
)

// The daemon uses startGCPercent for its first startTime, while the heap grows from nothing. Packets would wait for
// the collections of that time when the daemon takes over from a previous process.
const (
	startGCPercent = 400
	startTime      = time.Second
)

// paceCollector adapts GOGC to the load of the control plane, until ctx ends. It has no timer while that is quiet.
func paceCollector(ctx context.Context) {
	debug.SetGCPercent(startGCPercent)
	_ = sleep.For(ctx, startTime) // the loop tests ctx
	for ctx.Err() == nil {
		debug.SetGCPercent(busyGCPercent)
		for before := allocatedBytes(); sleep.For(ctx, gcWindow) == nil && allocatedBytes()-before >= quietBytes; {
			before = allocatedBytes()
		}
		began := time.Now()
		debug.FreeOSMemory()
		if time.Since(began) > starvedCollection {
			_ = sleep.For(ctx, starvedPause) // the loop tests ctx
			continue
		}
		debug.SetGCPercent(quietGCPercent)
		for last := (time.Time{}); awaitCollection(ctx) && time.Since(last) >= gcWindow; {
			last = time.Now()
		}
	}
}

func allocatedBytes() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// awaitCollection waits for the next garbage collection, and reports whether ctx is still live.
func awaitCollection(ctx context.Context) bool {
	collected := make(chan struct{})
	// The object is a pointer, because the runtime may put small objects without pointers beside live ones.
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected)
	select {
	case <-ctx.Done():
	case <-collected:
	}
	return ctx.Err() == nil
}
