// Package nonblock makes system calls on non-blocking descriptors without telling Go's scheduler. Linux only.
//
// The kernel routes and delivers 64 KiB within one write, which takes longer than the 20 µs after which the scheduler
// assumes that a call blocks and moves its CPU to another thread (retake in runtime/proc.go). This package avoids
// those thread switches.
//
// A loop of such calls must use a [Yielder]. The scheduler polls the network when it has nothing to run, and otherwise
// only from its monitor thread, which may be asleep until the next ordinary system call (sysmon).
package nonblock
