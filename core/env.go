package core

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// Env executes a node's outputs. No call waits for its effect: results return later as an Input.
type Env struct {
	Clock      Clock
	Disk       Disk
	Network    Network
	Hypervisor Hypervisor
	Clients    Clients
}

// Clock reads the machine's clocks. Now returns CLOCK_BOOTTIME: nanoseconds since boot, including
// sleep. This time never decreases, and its rate is within Settings.drift_ppm of real time.
type Clock interface {
	Now() int64
	// Wall returns Unix time in nanoseconds. The value can jump, so no lease or timeout depends on it.
	Wall() int64
}

// Disk writes batches atomically and in order, and reports each with Wrote once it is durable. An
// unreported batch may or may not survive a crash, but batch n+1 never survives without batch n. A
// write error stops the node.
type Disk interface {
	Write(Batch)
}

// Network sends messages, which may be lost, delayed, duplicated or reordered.
type Network interface {
	Send(Message)
}

// Hypervisor carries out the VM manager's actions on this host, at least once
// each, in order for each VM.
type Hypervisor interface {
	Do(vmm.Action)
}

// Clients delivers replies, and drops those whose client has disconnected.
type Clients interface {
	Reply(Reply)
}

// Table is one of the disk's ordered key spaces.
type Table uint8

const (
	// Meta holds the identity, the hard state and the log's bounds.
	Meta Table = iota
	// Log holds entries by index.
	Log
	// State holds the applied state.
	State

	// Tables is the number of tables.
	Tables = 3
)

func (t Table) String() string { return [...]string{"meta", "log", "state"}[t] }

// Op changes one key, or a range of keys, of one table.
type Op struct {
	Table Table
	// Key is at most 1 KiB.
	Key []byte
	// Value is stored under Key; nil deletes Key. An empty value is a value.
	Value []byte
	// If Range is set, the Op deletes [Key, End). An empty End means the end of the table.
	End   []byte
	Range bool
}

// Batch is one atomic, durable change. The operations take effect in order.
type Batch struct {
	// Seq numbers batches consecutively, from 1 at each start of the process.
	Seq uint64
	Ops []Op
}

// KV is one record of DiskContents.
type KV struct{ Key, Value []byte }

// DiskContents is everything that a disk holds, by table, in the order of the keys.
type DiskContents [Tables][]KV

// Message is an envelope with its destination.
type Message struct {
	To uint64
	// Address is the recipient's last known address.
	Address string
	// Key is the hash of the recipient's public key. Empty: the message contains no secret.
	Key      string
	Envelope *logv1.Envelope
	// Raft is the Raft message to send, if any. Pack encodes it into Envelope outside the node's loop.
	// The entries are shared with the log and other messages, so they are read-only.
	Raft *raftpb.Message
	// State is the frozen state of a Raft snapshot, if the message is one. The network encodes it into
	// Envelope.snapshot outside the node's loop, and reports the outcome with SnapshotSent.
	State *cluster.State
}

// Pack encodes the Raft message, if any, into the envelope, and returns the envelope for sending.
func (m Message) Pack() *logv1.Envelope { return m.PackInto(new([]byte)) }

// PackInto is like Pack, but the envelope shares the memory of buffer, which grows as needed.
func (m Message) PackInto(buffer *[]byte) *logv1.Envelope {
	if m.Raft != nil {
		*buffer, _ = proto.MarshalOptions{}.MarshalAppend((*buffer)[:0], m.Raft) // only numbers and bytes, which always encode
		m.Envelope.Body = &logv1.Envelope_Raft{Raft: *buffer}
	}
	return m.Envelope
}

// Unpack converts a received envelope to an Input, and decodes its Raft message.
func Unpack(e *logv1.Envelope) (Receive, error) {
	in := Receive{Envelope: e}
	body, isRaft := e.GetBody().(*logv1.Envelope_Raft)
	if !isRaft {
		return in, nil
	}

	in.Raft = &raftpb.Message{}
	if err := proto.Unmarshal(body.Raft, in.Raft); err != nil {
		return in, fmt.Errorf("decode a Raft message: %w", err)
	}
	e.Body = nil
	return in, nil
}
