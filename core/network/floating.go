package network

// This file decides which host holds each floating address.
//
//	added ──► a host probes it ──┬── no answer ──► verified: the best host in its subnet holds it
//	                             └── an answer ──► in use: no host takes it
//
// An address moves as soon as a better host exists, and never between equal hosts, because a move ends
// the connections through the old holder. A move needs no fence. Each host offers all published ports, so
// two holders do no harm. Package holder has the host's side.
//
// The package does no I/O.
