package cluster

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A tx applies one log entry to a state. Only its methods write records, so a query of [State] can't.
//
// Writes take effect at once, and there is no rollback. An operation therefore checks its command
// before its first write.
type tx struct {
	*State
	index, term uint64
	cmd         *logv1.Command // nil for Raft's own entries
	eventCount  int
	// subjectVM is the VM that the entry creates. Events take its uid from here while it is
	// not in the state.
	subjectVM *logv1.VM
	// holdersChanged is set if a floating address may have to move.
	holdersChanged bool
	// The names of the records that repairCopies must look at.
	touchedVolumes, touchedVMs []string
	// The work of settleReservations: names of containers, and the MiB that orphaned files release on each host.
	touchedLayers []string
	orphanedMiB   map[uint64]int64
}

func (tx *tx) wallTime() *timestamppb.Timestamp { return tx.timeBefore(0) }

// timeBefore returns the wall time ns nanoseconds before the entry.
func (tx *tx) timeBefore(ns int64) *timestamppb.Timestamp {
	t := tx.cmd.GetWallTime() - ns
	return &timestamppb.Timestamp{Seconds: t / record.Second, Nanos: int32(t % record.Second)}
}

// putRecord stores a record, and updates its revision, the hash and the indexes. The record must not
// be modified afterwards.
func (tx *tx) putRecord(key string, m proto.Message) {
	switch m := m.(type) {
	case *logv1.VM:
		m.Revision = tx.meta.GetApplied()
		tx.touchLayer(m)
	case *logv1.Node:
		m.Revision = tx.meta.GetApplied()
	case *logv1.ArtifactRecord:
		m.Revision = tx.meta.GetApplied()
	case *logv1.ClusterVolume:
		m.Revision = tx.meta.GetApplied()
	case *logv1.VMSnapshot:
		m.Revision = tx.meta.GetApplied()
	case *logv1.Meta, *logv1.Event, *logv1.DedupeRecord: // each request stores them, and no other record depends on them
		tx.storeRecord(key, m)
		return
	}

	tx.touchCopies(m)
	old := getRecord[proto.Message](tx.State, key)
	tx.holdersChanged = tx.holdersChanged || network.AffectsHolders(old, m)
	network.StampRow(old, m, tx.meta.GetApplied())
	if network.RowRevision(m) > tx.meta.NetworkRevision {
		tx.meta.NetworkRevision = tx.meta.Applied
	}
	tx.storeRecord(key, m)

	tx.touchDrains(old)
	tx.touchDrains(m)
	tx.offerRoom(old, m)
}

func (tx *tx) storeRecord(key string, m proto.Message) {
	c := Change{Index: tx.meta.GetApplied(), Key: key, Record: m}
	r := storedRecord{msg: m}
	if tx.hashing {
		r.hash = record.Hash(key, c.Value())
	}
	tx.insertRecord(key, r)
	if tx.trackChanges {
		tx.dirty = append(tx.dirty, c)
	}
}

// deleteRecord deletes a record, if it exists, and updates the hash and the indexes.
func (tx *tx) deleteRecord(key string) {
	old, ok := tx.records.Delete(key)
	if !ok {
		return
	}

	tx.touchDrains(old.msg)
	tx.hash -= old.hash
	tx.resourceBytes -= old.bytes
	tx.reindexRecord(key, old.msg, nil)
	tx.holdersChanged = tx.holdersChanged || network.AffectsHolders(old.msg, nil)
	if network.RowRevision(old.msg) != 0 {
		tx.meta.NetworkRevision = tx.meta.Applied
	}
	if tx.trackChanges {
		tx.dirty = append(tx.dirty, Change{Index: tx.meta.GetApplied(), Key: key})
	}
}
