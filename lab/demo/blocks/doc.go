// Package blocks is make experiment-blocks: it runs a node of internal/emulation/blocks at each site of a recorded planet, as
// processes on the real mesh and in virtual time. It is a test because only tests have virtual time.
package blocks
