// Package raftlab runs examples/raft with real sockets, in three network namespaces. make example-raft builds the program.
package raftlab
