package cluster

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Install stores the records of a Decision, which must be the next entry of the log. It decides nothing, so servers
// of all versions get the same records. After an error, the state is unusable. The error wraps [ErrBehind] if
// the Decision has a kind of record or a part that this version does not support.
func (s *State) Install(decision *logv1.Decision) error {
	writes := decision.Writes
	if len(writes) == 0 || string(writes[len(writes)-1].Key) != metaKey {
		return fmt.Errorf("the decision %d does not end with the cluster's own record", decision.Index)
	}

	// Meta comes first, because the indexes depend on its settings and its index.
	last, err := decodeWrite(writes[len(writes)-1], s.meta)
	if err != nil {
		return err
	}
	meta := last.(*logv1.Meta)
	if meta.Applied != decision.Index || meta.Applied != s.meta.Applied+1 {
		return fmt.Errorf("the decision %d has the state of entry %d, and follows entry %d", decision.Index, meta.Applied, s.meta.Applied)
	}
	s.installMeta(meta)

	// Each write counts, in its order. If a disk is renamed, for example, the deletion of its old record removes its uid
	// from an index, and only the later write of the new record adds it again.
	for _, write := range writes[:len(writes)-1] {
		key := string(write.Key)
		if write.Deleted {
			s.removeRecord(key)
			continue
		}

		next, err := decodeWrite(write, getRecord[proto.Message](s, key))
		if err != nil {
			return err
		}
		s.storeRecord(key, next)
	}
	s.storeRecord(metaKey, meta)
	return nil
}

// installMeta replaces Meta, and updates what is derived from it without the change of another record.
func (s *State) installMeta(meta *logv1.Meta) {
	overcommit := s.vcpuOvercommit()
	awaitedReview := s.AwaitsReview()
	s.meta = meta

	if s.vcpuOvercommit() != overcommit {
		s.reindexOvercommit()
	}
	if s.AwaitsReview() != awaitedReview {
		s.rightsRevision = meta.Applied
	}
}

// encodeWrites returns the writes of a Decision for the changes of one entry.
func encodeWrites(changes []Change) []*logv1.Write {
	writes := make([]*logv1.Write, len(changes))
	for i, change := range changes {
		write := &logv1.Write{Key: []byte(change.Key), Deleted: change.Record == nil}
		if !write.Deleted {
			var parts largeParts
			write.Value = encodeRecord(parts.exchange(change.Record, change.previous))
			write.UnchangedParts = parts.unchanged
		}
		writes[i] = write
	}
	return writes
}

// decodeWrite returns the record of a write, which shares its unchanged parts with the previous record. That may be nil.
func decodeWrite(write *logv1.Write, previous proto.Message) (proto.Message, error) {
	next, err := decodeRecord(string(write.Key), write.Value)
	if err != nil || write.UnchangedParts == 0 {
		return next, err
	}

	parts := largeParts{isRestoring: true, unchanged: write.UnchangedParts}
	next = parts.exchange(next, previous)
	if write.UnchangedParts>>parts.count != 0 {
		return nil, &BehindError{Why: fmt.Sprintf("the log has a part of the record %q that this version does not support", write.Key)}
	}
	return next, nil
}

// largeParts omits the unchanged large parts of a record, or restores them. A fence writes each VM of a host, and the
// host once for each VM. With their specs, tags and facts, such an entry could exceed maxDecisionBytes.
type largeParts struct {
	isRestoring bool
	unchanged   uint32 // Write.unchanged_parts
	count       int    // of the parts that were visited, and so the bit of the next one
}

// exchange returns a shallow copy of a record without the parts that are equal in the previous record, or with
// those parts restored. The order of the parts is a format of the log: add a new part after the others of its record.
func (p *largeParts) exchange(record, previous proto.Message) proto.Message {
	if previous == nil {
		return record
	}

	switch record := record.(type) {
	case *logv1.Meta:
		meta := logv1.Shallow(record)
		old := previous.(*logv1.Meta)
		exchangeMessage(p, &meta.Settings, old.Settings)
		exchangeMessage(p, &meta.Pins, old.Pins)
		exchangeMessage(p, &meta.Recovery, old.Recovery)
		return meta

	case *logv1.VM:
		vm := logv1.Shallow(record)
		old := previous.(*logv1.VM)
		exchangeMessage(p, &vm.Tags, old.Tags)
		exchangeMessage(p, &vm.Spec, old.Spec)
		exchangeMessage(p, &vm.WrittenSpec, old.WrittenSpec)
		exchangeMessage(p, &vm.Pins, old.Pins)
		exchangeMessage(p, &vm.Runner, old.Runner)
		return vm

	case *logv1.Node:
		node := logv1.Shallow(record)
		old := previous.(*logv1.Node)
		exchangeMessage(p, &node.Tags, old.Tags)
		if node.Host != nil {
			node.Host = logv1.Shallow(node.Host)
			exchangeMessage(p, &node.Host.Facts, old.Host.GetFacts())
			exchangeMessage(p, &node.Host.Network, old.Host.GetNetwork())
			exchangeList(p, &node.Host.OrphanVolumes, old.Host.GetOrphanVolumes())
		}
		return node

	case *logv1.ClusterVolume:
		volume := logv1.Shallow(record)
		old := previous.(*logv1.ClusterVolume)
		exchangeMessage(p, &volume.Tags, old.Tags)
		return volume

	case *logv1.VMSnapshot:
		snapshot := logv1.Shallow(record)
		old := previous.(*logv1.VMSnapshot)
		exchangeMessage(p, &snapshot.Tags, old.Tags)
		exchangeMessage(p, &snapshot.Spec, old.Spec)
		return snapshot

	case *logv1.ArtifactRecord:
		artifact := logv1.Shallow(record)
		old := previous.(*logv1.ArtifactRecord)
		exchangeMessage(p, &artifact.Tags, old.Tags)
		exchangeMessage(p, &artifact.Container, old.Container)
		return artifact
	}
	return record
}

func exchangeMessage[T any, M interface {
	*T
	proto.Message
}](p *largeParts, part *M, old M) {
	exchangePart(p, part, old, func() bool { return old != nil && logv1.Equal(*part, old) })
}

func exchangeList[M proto.Message](p *largeParts, part *[]M, old []M) {
	exchangePart(p, part, old, func() bool { return len(old) > 0 && slices.EqualFunc(*part, old, logv1.Equal) })
}

func exchangePart[T any](p *largeParts, part *T, old T, isUnchanged func() bool) {
	bit := uint32(1) << p.count
	p.count++

	switch {
	case p.isRestoring && p.unchanged&bit != 0:
		*part = old
	case !p.isRestoring && isUnchanged():
		var omitted T
		*part = omitted
		p.unchanged |= bit
	}
}
