// Package probe measures the paths between hosts: TCP ports, latency, loss, reordering, path MTU and clock offset.
// In a running cluster, it also tests the paths between pod ranges, and the DNS and API Services.
//
// [Serve] is the agent, which runs on a host as "kubeinit agent probe". A [Group], the coordinator, controls the agents
// through their standard input and output, with one JSON object per line (protocol.go). The agent binds only the given
// address, opens the requested TCP ports that are free, and answers only the other agents of the same Group. Each pair of
// hosts shares a key that no third host knows, and that key authenticates every datagram (packet.go) and every TCP hello
// (connect.go). The agent exits when its standard input ends, and leaves nothing behind.
//
// A peer is another agent of the Group, and agents identify each other by their index in the Group. The probe port is the
// UDP port on which an agent exchanges datagrams with its peers. A job is one measurement that the coordinator requests,
// and a run is the series of datagrams of one job.
//
// An agent is not trusted. A compromised agent can falsify the results of its own pairs, but cannot stall the other
// agents, and its replies are bounded in length, number and value.
package probe
