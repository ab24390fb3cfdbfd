// Package journal keeps a write-ahead log of kubeinit's changes on each host. With the journal, any workstation can
// resume an interrupted run or roll the host back.
//
// The journal is an append-only file of JSON lines. A transaction is one run of a step that changed the host. Its
// lines are, in this order:
//
//	intent   the step is about to change something
//	before   the previous state of one resource
//	done     the step has completed
//	undone   the step was rolled back
//
// The intent and the previous state reach the disk before the change is made. A transaction without a done line was
// interrupted, and its before lines are enough to roll it back without the step's code.
//
// The content of a before line is called a saved state (type Before). An action saves states through an Intent, which
// is the handle of the action's transaction.
//
// Copies of replaced files are stored in a directory that only root can read.
package journal
