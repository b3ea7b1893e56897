// Package rpc is the listener of a node, and its table of routes. Clients and other nodes share one port.
//
//	clients (Connect, gRPC, curl)               other nodes
//	             │                                   │
//	┌────────────▼───────────────────────────────────▼─────────┐
//	│ one listener, TLS 1.3, then package gate                 │
//	└──────┬──────────────────────┬───────────────────┬────────┘
//	 /blixard.v1.*        /blixard.host.v1.*    /blixard.peer/v1
//	       │                      │                   │
//	  package api ────────► package hostapi      package peer
//	       │                      │                   │
//	       └─► package backend ◄──┘                   │
//	                  └─────────► core.Node ◄─────────┘
//
// routes.go connects each path with its handler, and each handler with its dependencies. A host that is
// not a server has no state to read, so it passes API requests on to a server (forward.go). A server passes a request
// on if another one has the backups (forward_backups.go), or must convert an image (forward_images.go).
//
// The diagram omits the three public services in rpc/ingress, rpc/backup/restore and rpc/backup/recovery.
package rpc
