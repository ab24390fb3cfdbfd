//go:build race

package gossip

// settingsMembers are fewer than elsewhere: the race detector makes a packet ten times as dear.
const settingsMembers = 20
