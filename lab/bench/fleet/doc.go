// Package fleet measures how many leaves behind a few NATs start, call the replicas of one name, and get through the
// death of replicas and gateways: make bench-fleet in virtual time, and make bench-fleet-real in network namespaces.
package fleet
