// Package peer is the channel between nodes: Raft messages, leases and snapshots of the state.
//
// Each node dials each other node that it sends to, on the port of the API, and upgrades the
// HTTP/1.1 connection to one-way frames. in.go accepts them, out.go sends them, frame.go has
// their format. Heartbeats, leases and the log have a connection each (lane.go), and so has a snapshot
// (snapshot.go). connect.go restores a connection soon after an outage of the network.
//
// Messages may be lost, but not reordered or changed within a connection. Package core is
// built for that.
package peer
