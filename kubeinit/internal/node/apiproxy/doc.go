// Package apiproxy is a small TCP proxy that every host of a cluster runs on a
// loopback address, so that one name and port lead to a working API server from
// everywhere. It replaces a load balancer where hosts have no common LAN.
// The code calls an API server an upstream, and a client's connection a session.
//
// # What it does
//
// A new connection goes to the best API server. A server that reports ready ranks above a server that only answers.
// Within each group, the server on this host comes first, then the servers in this site, then the server with the
// shortest round-trip time. If a dial fails or is slow, the proxy also dials the next server while the client waits.
// Within five seconds the client has a connection, or no API server is reachable. The proxy does not terminate TLS, so
// clients verify the API server themselves, and the proxy holds no secret.
//
// An established connection stays with its server, even if a better server returns. The proxy closes the connection
// when its server is unreachable and another server answers; the client then reconnects to that other server. A server
// that answers but is not ready keeps its connections for ten seconds, and longer only if no other server is ready.
//
// # How health is known
//
// The proxy probes /readyz of each server over a persistent TLS connection, which it renews periodically. It probes every
// second if the server carries connections, is the best server, or is not ready, and otherwise every three seconds.
// Status 200 means ready. 401 and 403 also count as ready, because a server without anonymous access gives no other
// answer. Any other status means live, which ranks above no answer.
//
// Once the host has the cluster's ca.crt, the server's certificate must come from that CA. The proxy does not check the
// names in the certificate, because each client checks the name that it asked for. On a host that has not joined yet, the
// proxy accepts any certificate; the join pins the CA by itself.
//
// # Which servers there are
//
// The configuration lists the servers of the inventory. On nodes, Learn
// adds the cluster's other servers, once a minute and in a separate process. The proxy therefore keeps working with an
// old configuration, even if all servers in it have been replaced. The learned servers are stored in a file, and survive
// a restart. A host that is not a node has no credentials for the API. It uses only its configuration, which kubeinit
// rewrites on every host when the inventory changes.
//
// # Goroutines
//
//	Run ──┬── accept, one per listener ── serve, one per connection ── dial, copy
//	      ├── watch, one per server
//	      └── serveStatus, on the status socket
//
// All of them end before Run returns. The configuration file, the list of
// learned servers and ca.crt are read again every two seconds; inotify is not
// used, because hosts have few instances of it to share.
package apiproxy
