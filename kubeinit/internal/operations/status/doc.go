// Package status reads the state of a cluster and judges its health, for kubeinit status. Read is the entry point.
//
// A listed host is a host of the inventory, unlike a lent node. A check that cannot run gives the warning not-checked.
package status
