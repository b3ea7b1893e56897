package cluster

import (
	"strconv"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A tx executes one command on a state. Only its methods decide on records, so a query of [State] can't.
//
// Writes take effect at once, and there is no rollback. An operation therefore checks its command
// before its first write.
type tx struct {
	*State
	index, term uint64
	cmd         *logv1.Command // nil for Raft's own entries
	eventCount  int
	stamp       *timestamppb.Timestamp // see wallTime
	// subjectVM is the VM that the entry creates. Events take its uid from here while it is
	// not in the state.
	subjectVM *logv1.VM
	// restoredProject is the project of the VM that is being restored from a backup.
	restoredProject string
	// holdersChanged is set if a floating address may have to move.
	holdersChanged bool
	// The names of the records that repairCopies must look at.
	touchedVolumes, touchedVMs []string
	// The work of settleReservations: names of containers, and the MiB that orphaned files release on each host.
	touchedLayers []string
	orphanedMiB   map[uint64]int64
	// before is the state without this entry, and nil in a trial that sends nothing to hosts. See revisions.go.
	before   *State
	outdated outdated
	roots    touchedRoots
}

// uidOfEntry returns the uid for a resource that the entry creates. The index alone would not be unique, because
// a restored cluster uses indexes again.
func (tx *tx) uidOfEntry() string {
	return strconv.FormatUint(tx.meta.Generation, 10) + "-" + strconv.FormatUint(tx.index, 10)
}

// wallTime returns the time that the proposer has stamped on the entry. The records of the entry share the result.
func (tx *tx) wallTime() *timestamppb.Timestamp {
	if tx.stamp == nil {
		tx.stamp = tx.timeBefore(0)
	}
	return tx.stamp
}

// timeBefore returns the wall time ns nanoseconds before the entry.
func (tx *tx) timeBefore(ns int64) *timestamppb.Timestamp {
	t := tx.cmd.GetWallTime() - ns
	return &timestamppb.Timestamp{Seconds: t / record.Second, Nanos: int32(t % record.Second)}
}

// timeAfter returns the wall time ns nanoseconds after the entry.
func (tx *tx) timeAfter(ns int64) *timestamppb.Timestamp { return tx.timeBefore(-ns) }

// putRecord stores a record, and updates its revision, the hash and the indexes. The record must not
// be modified afterwards.
func (tx *tx) putRecord(key string, next proto.Message) {
	revision := tx.meta.GetApplied()
	switch next := next.(type) {
	case *logv1.VM:
		next.Revision = revision
		tx.touchLayer(next)
	case *logv1.Node:
		next.Revision = revision
	case *logv1.ArtifactRecord:
		next.Revision = revision
	case *logv1.ClusterVolume:
		next.Revision = revision
	case *logv1.VMSnapshot:
		next.Revision = revision
	case *logv1.Meta, *logv1.Event, *logv1.DedupeRecord:
		// Each request stores these, and no other record depends on them. So they skip the work below.
		tx.storeRecord(key, next)
		return
	}
	if tx.variant != nil && tx.variant.BeforeWrite != nil {
		tx.variant.BeforeWrite(key)
	}
	tx.touchCopies(next)

	// The change may move a floating address, or concern the network tables of the hosts.
	old := getRecord[proto.Message](tx.State, key)
	network.StampRow(old, next, revision)
	tx.holdersChanged = tx.holdersChanged || network.AffectsHolders(old, next)
	if network.RowRevision(next) > tx.meta.NetworkRevision {
		tx.meta.NetworkRevision = revision
	}

	tx.storeRecord(key, next)
	tx.noteWrite(old, next)
	tx.updateBackupStatus(old, next)
	tx.auditSecrets(old, next)

	// Drains and pending VMs may have waited for this change.
	tx.touchDrains(old)
	tx.touchDrains(next)
	tx.offerRoom(old, next)
}

// deleteRecord deletes a record, if it exists, and updates the hash and the indexes.
func (tx *tx) deleteRecord(key string) {
	old := getRecord[proto.Message](tx.State, key)
	if old == nil {
		return
	}
	tx.touchDrains(old)
	tx.removeRecord(key)
	tx.noteWrite(old, nil)

	// The deletion may move a floating address, or concern the network tables of the hosts.
	tx.holdersChanged = tx.holdersChanged || network.AffectsHolders(old, nil)
	if network.RowRevision(old) != 0 {
		tx.meta.NetworkRevision = tx.meta.Applied
	}
	tx.updateBackupStatus(old, nil)
}
