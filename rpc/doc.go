// Package rpc is how a node talks: to its clients by Connect, to the other
// nodes by a channel of frames, both on one port.
//
//	       clients (Connect, gRPC, curl)         other nodes
//	                 │                               │
//	          ┌──────▼───────────────────────────────▼──────┐
//	Listen ──►│ one listener, TLS 1.3, then the gate        │
//	          └──────┬────────────────┬──────────────┬──────┘
//	         /blixard.v1.*/   /blixard.internal/*   /blixard.peer/v1
//	                 │                │              │
//	             Server ──────────► Logs, Blobs    Peers
//	                 │                               │
//	             Backend (Do, Read, Status)     core.Receive, PeerLost
//	                 └───────────► the node ◄────────┘
//
// A Server owns no state. A mutation becomes one logv1.Command, whose
// request id, principal and payload hash are filled in here, at the edge; a
// read becomes a frozen view of the state, and the answer is made from it
// outside of the node's loop. A host that is not a server has no state to read:
// there the Server passes the request on to a server.
//
// # Identities
//
// A caller proves a key, a token, or its user id at the Unix socket (caller.go). The gate
// (gate.go) asks the state whether the caller has the right that the path requires (rights.go).
// A change carries the credential into the log, and Apply decides again. A host accepts only
// other nodes and its local users. docs/security.md describes the whole.
package rpc
