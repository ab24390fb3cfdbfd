// Package testbed has no code. The packages below it implement the programs planet, kubectl-planet and planet-agent.
// They have no promise of stability: any release may change or remove their names. The commands, the experiment file,
// the Planet resource and stored results are what stays compatible.
//
// The glossary in docs/concepts.md defines the terms that these packages share.
package testbed
