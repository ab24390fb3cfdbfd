// Package leaves measures what leaf members cost as their number grows, in one process and in virtual time:
// make bench-leaves.
package leaves
