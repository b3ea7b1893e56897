package cluster

import (
	"fmt"
	"iter"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Encode returns all records as a snapshot for Raft.
func (s *State) Encode() *logv1.Snapshot {
	out := &logv1.Snapshot{Records: make([]*logv1.Record, 0, s.records.Len())}
	s.records.Scan(func(k string, r storedRecord) bool {
		out.Records = append(out.Records, &logv1.Record{Key: []byte(k), Value: encodeRecord(r.msg)})
		return true
	})
	return out
}

// Records calls f for every encoded record, in the order of the keys.
func (s *State) Records(f func(key string, value []byte)) {
	s.records.Scan(func(k string, r storedRecord) bool {
		f(k, encodeRecord(r.msg))
		return true
	})
}

// Load builds a state from records in any order. The disk or transport has verified their checksums,
// so an error means that another version wrote them.
func Load(pairs func(yield func(key, value []byte) bool)) (*State, error) {
	s := New()
	type pair struct {
		key string
		rec storedRecord
	}
	var list []pair
	for k, v := range pairs {
		m, err := decodeRecord(string(k), v)
		if err != nil {
			return nil, err
		}
		list = append(list, pair{string(k), storedRecord{msg: m}})
		if meta, ok := m.(*logv1.Meta); ok {
			s.meta = meta // before the hosts: their order depends on the settings
		}
	}

	for _, p := range list {
		s.insertRecord(p.key, p.rec)
	}
	return s, nil
}

func encodeRecord(m proto.Message) []byte {
	if vm, ok := m.(*logv1.VM); ok {
		m = record.ShortenVM(vm)
	}
	return logv1.Encode(m)
}

func decodeRecord(key string, value []byte) (proto.Message, error) {
	var m proto.Message
	prefix, _, _ := strings.Cut(key, "/")
	switch prefix + "/" {
	case artifactPrefix:
		m = &logv1.ArtifactRecord{}
	case dedupePrefix:
		m = &logv1.DedupeRecord{}
	case eventPrefix:
		m = &logv1.Event{}
	case floatingPrefix:
		m = &logv1.FloatingAddress{}
	case floorPrefix:
		m = &logv1.DedupeFloor{}
	case historyPrefix:
		m = &logv1.History{}
	case hostKeyPrefix:
		m = &logv1.HostKey{}
	case kernelsKey + "/":
		m = &logv1.GuestKernels{}
	case metaKey + "/":
		m = &logv1.Meta{}
	case removedPrefix:
		m = &logv1.Removed{}
	case secretPrefix:
		m = &logv1.Secret{}
	case sessionPrefix:
		m = &logv1.Session{}
	case snapshotPrefix:
		m = &logv1.VMSnapshot{}
	case tokenPrefix:
		m = &logv1.Token{}
	case userPrefix:
		m = &logv1.User{}
	case caKey + "/":
		m = &logv1.Authority{}
	case networkPrefix:
		m = &logv1.ClusterNetwork{}
	case nodePrefix:
		m = &logv1.Node{}
	case volumePrefix:
		m = &logv1.ClusterVolume{}
	case vmPrefix:
		m = &logv1.VM{}
	default:
		return nil, &BehindError{Why: fmt.Sprintf("the state has a record %q that this version does not support", key)}
	}

	if err := logv1.Decode(value, m); err != nil {
		return nil, fmt.Errorf("decode the record %q of the state: %w", key, err)
	}
	if vm, ok := m.(*logv1.VM); ok {
		record.ExpandVM(vm)
	}
	return m, nil
}

// AllRecords yields each record with its key, in the order of the keys. The records are read-only.
func (s *State) AllRecords() iter.Seq2[string, proto.Message] {
	return func(yield func(string, proto.Message) bool) {
		s.records.Scan(func(key string, r storedRecord) bool { return yield(key, r.msg) })
	}
}
