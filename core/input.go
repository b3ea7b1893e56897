package core

import (
	"go.etcd.io/raft/v3/raftpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// Input is an event that a node processes. Inputs are plain data, which can be recorded and replayed
// with Encode and Decode.
type Input interface{ isInput() }

// Tick is sent every Config.Tick. A late or missing tick is harmless, because deadlines use the time
// passed to Step.
type Tick struct{}

// Receive delivers one message. The node takes ownership, and may modify or retain it.
type Receive struct {
	Envelope *logv1.Envelope
	// Raft is the envelope's Raft message, decoded by Unpack. The node ignores one that is still
	// encoded.
	Raft   *raftpb.Message
	Sender Sender
	// snapshot is set by LoadSnapshot. Encode leaves it out, because the envelope has its data.
	snapshot *loadedSnapshot
}

// PeerLost is a hint that a peer closed its connections, so its process has exited or is restarting.
// If the peer was the leader, its followers campaign early.
type PeerLost struct{ Peer uint64 }

// SnapshotSent reports the outcome of sending a Message with State.
type SnapshotSent struct {
	To uint64
	OK bool
}

// Wrote reports that the batches up to Seq are durable.
type Wrote struct{ Seq uint64 }

// Observed delivers observations from the executor, which executes the VM manager's actions.
type Observed vmm.Observed

// Shutdown begins the orderly shutdown of the node's machine, or cancels it. A node that is opened
// during a shutdown must get this input before its inventory.
type Shutdown struct{ Cancel bool }

// Restart announces that the daemon will end, and leave its VMs running. The daemon should wait for Status.Restart.
type Restart struct{}

// Request is a client's read or mutation. The node sends exactly one Reply with the same ID within
// Timeout.
type Request struct {
	// ID is chosen by the caller, and is unique until the process restarts.
	ID uint64
	// Timeout in nanoseconds; 0 means 30 s.
	Timeout int64
	// Command, when set, is a mutation: request_id, principal, payload_hash and
	// op are filled in.
	Command *logv1.Command
	// Stale reads the node's local copy of the state. Reads are linearizable by default.
	Stale bool
	// VM restricts a read without After to the named VM. The result is in Reply.One instead of
	// Reply.View.
	VM string `json:",omitempty"`
	// After, when not 0, reads the local state once its revision exceeds After, or when Timeout has
	// passed.
	After uint64
}

func (Tick) isInput()         {}
func (Receive) isInput()      {}
func (PeerLost) isInput()     {}
func (SnapshotSent) isInput() {}
func (Wrote) isInput()        {}
func (Observed) isInput()     {}
func (Shutdown) isInput()     {}
func (Restart) isInput()      {}
func (Request) isInput()      {}
