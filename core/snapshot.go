package core

import (
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// loadedSnapshot is a decoded Raft snapshot. An error stops the server only if Raft accepts the snapshot.
type loadedSnapshot struct {
	state *cluster.State
	ops   []Op // replace the log and the state on disk
	err   error
}

// LoadSnapshot decodes the Raft snapshot in a message, if there is one. Decoding can take seconds, so call it
// outside the node's loop. Step otherwise decodes the snapshot itself, with the same result.
//
// Hosts are not trusted with that much memory. So the sender must be among the servers in the node's status, or
// be endorsed by one of them. A new server has no such list.
func (in *Receive) LoadSnapshot(status func() Status) {
	if in.Raft.GetType() != raftpb.MsgSnap {
		return
	}

	servers := status().Servers
	isSenderOrSigner := func(server *logv1.Node) bool {
		isSigner := func(e Endorsement) bool { return e.Signer == server.Key }
		return server.Key == in.Sender.Key || slices.ContainsFunc(in.Sender.Endorsements, isSigner)
	}
	if len(servers) == 0 || slices.ContainsFunc(servers, isSenderOrSigner) {
		in.snapshot = loadSnapshot(in.Envelope.GetSnapshot())
	}
}

// spareOps leaves room for the other operations of a snapshot's batch, so that the loop need not copy it.
const spareOps = 1024

func loadSnapshot(data []byte) *loadedSnapshot {
	var decoded logv1.Snapshot
	if err := proto.Unmarshal(data, &decoded); err != nil {
		return &loadedSnapshot{err: fmt.Errorf("core: decode a snapshot: %w", err)}
	}

	state, err := cluster.Load(func(yield func(k, v []byte) bool) {
		for _, r := range decoded.Records {
			if !yield(r.Key, r.Value) {
				return
			}
		}
	})

	if err != nil {
		return &loadedSnapshot{err: fmt.Errorf("core: load a snapshot: %w", err)}
	}

	// Empty the log and the state, and then store the records.
	ops := make([]Op, 0, len(decoded.Records)+spareOps)
	ops = append(ops,
		Op{Table: Log, Key: indexKey(0), Range: true},
		Op{Table: State, Key: []byte{0}, Range: true},
		putMessage(Meta, keyStart, startMeta(state)),
	)
	for _, r := range decoded.Records {
		ops = append(ops, putOp(State, r.Key, r.Value))
	}
	return &loadedSnapshot{state: state, ops: ops}
}

// keepSnapshot keeps the snapshot of a message until the next Ready, and returns its position in s.received. Raft
// gets only that position, because it would copy the data and keep them in its log.
func (s *server) keepSnapshot(in Receive) []byte {
	if in.snapshot == nil {
		in.snapshot = loadSnapshot(in.Envelope.Snapshot)
	}
	s.received = append(s.received, in.snapshot)
	position := uint64(len(s.received) - 1)
	return binary.BigEndian.AppendUint64(nil, position)
}

// prepareInstall returns the operations that replace the log and state on disk with a Raft snapshot.
func (s *server) prepareInstall(snap *raftpb.Snapshot) ([]Op, error) {
	position := binary.BigEndian.Uint64(snap.GetData()) // from keepSnapshot
	loaded := s.received[position]
	if loaded.err != nil {
		return nil, loaded.err
	}

	state := loaded.state
	if index := snap.GetMetadata().GetIndex(); state.Revision() != index {
		return nil, fmt.Errorf("core: the snapshot of entry %d contains the state of entry %d", index, state.Revision())
	}
	if err := s.checkClusterVersion(state.Settings()); err != nil {
		return nil, err
	}

	s.pendingState = state
	s.starts.logged = nil
	s.writer.dirty = nil
	s.writer.flushedIndex = state.Revision()
	return loaded.ops, nil
}

// installSnapshot replaces the log and the state in memory, once the operations of prepareInstall are durable.
func (s *server) installSnapshot(snap *raftpb.Snapshot) error {
	if err := s.log.ApplySnapshot(snap); err != nil {
		return fmt.Errorf("core: install a snapshot: %w", err)
	}

	s.state = s.pendingState
	s.pendingState = nil
	s.cachedView = nil
	s.cachedServers = nil
	s.writer.logStart = s.state.Revision()

	s.clients.handleSnapshot(s.Node)
	return nil
}
