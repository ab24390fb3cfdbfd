// Package status reads the state of a cluster and judges its health, for kubeinit status.
package status
