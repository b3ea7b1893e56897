// Package peer is the channel between nodes: Raft messages, leases and snapshots of the state.
//
// Each node dials each other node that it sends to, on the port of the API, and upgrades the
// HTTP/1.1 connection to one-way frames. in.go accepts them, out.go sends them, frame.go has
// their format. A snapshot has a connection of its own: see snapshot.go.
//
// Messages may be lost, but not reordered or changed within a connection. Package core is
// built for that.
package peer
