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
	snapshot := &logv1.Snapshot{Records: make([]*logv1.Record, 0, s.records.Len())}
	s.records.Scan(func(key string, stored storedRecord) bool {
		snapshot.Records = append(snapshot.Records, &logv1.Record{Key: []byte(key), Value: encodeRecord(stored.msg)})
		return true
	})
	return snapshot
}

// Records calls f for every encoded record, in the order of the keys.
func (s *State) Records(f func(key string, value []byte)) {
	s.records.Scan(func(k string, stored storedRecord) bool {
		f(k, encodeRecord(stored.msg))
		return true
	})
}

// Load builds a state from records in any order. The disk or transport has verified their checksums,
// so an error means that another version wrote them.
func Load(pairs func(yield func(key, value []byte) bool)) (*State, error) {
	type decoded struct {
		key string
		msg proto.Message
	}

	// Insert no record until meta is known, because the order of the hosts in their index depends on the settings.
	s := New()
	var list []decoded
	for key, value := range pairs {
		msg, err := decodeRecord(string(key), value)
		if err != nil {
			return nil, err
		}
		list = append(list, decoded{key: string(key), msg: msg})
		if meta, ok := msg.(*logv1.Meta); ok {
			s.meta = meta
		}
	}

	for _, item := range list {
		s.insertRecord(item.key, storedRecord{msg: item.msg})
	}
	return s, nil
}

func encodeRecord(m proto.Message) []byte {
	if vm, ok := m.(*logv1.VM); ok {
		return record.EncodeVM(vm)
	}
	return logv1.Encode(m)
}

func decodeRecord(key string, value []byte) (proto.Message, error) {
	msg := emptyRecordFor(key)
	if msg == nil {
		return nil, &BehindError{Why: fmt.Sprintf("the state has a record %q that this version does not support", key)}
	}

	if err := proto.Unmarshal(value, msg); err != nil {
		return nil, fmt.Errorf("decode the record %q of the state: %w", key, err)
	}
	if vm, ok := msg.(*logv1.VM); ok {
		record.ExpandVM(vm)
	}
	return msg, nil
}

// emptyRecordFor returns a new message of the type that is stored under a key, or nil for an unknown kind of key.
func emptyRecordFor(key string) proto.Message {
	// A prefix ends with a slash. The key of a record that exists only once has none, and gets it here.
	kind, _, _ := strings.Cut(key, "/")
	switch kind + "/" {
	case artifactPrefix:
		return &logv1.ArtifactRecord{}
	case backupConfigKey + "/":
		return &logv1.BackupConfig{}
	case backupStatusPrefix:
		return &logv1.BackupStatus{}
	case inventoryPrefix:
		return &logv1.ExpectedBackup{}
	case webhookKey + "/":
		return &logv1.AlertWebhook{}
	case bugPrefix:
		return &logv1.Bug{}
	case dedupePrefix:
		return &logv1.DedupeRecord{}
	case eventPrefix:
		return &logv1.Event{}
	case floatingPrefix:
		return &logv1.FloatingAddress{}
	case floorPrefix:
		return &logv1.DedupeFloor{}
	case historyPrefix:
		return &logv1.History{}
	case hostKeyPrefix:
		return &logv1.HostKey{}
	case importPrefix:
		return &logv1.ImportRecord{}
	case kernelsKey + "/":
		return &logv1.GuestKernels{}
	case metaKey + "/":
		return &logv1.Meta{}
	case removedPrefix:
		return &logv1.Removed{}
	case rootPrefix:
		return &logv1.StoreRoot{}
	case secretPrefix:
		return &logv1.Secret{}
	case sessionPrefix:
		return &logv1.Session{}
	case snapshotPrefix:
		return &logv1.VMSnapshot{}
	case tokenPrefix:
		return &logv1.Token{}
	case userPrefix:
		return &logv1.User{}
	case caKey + "/":
		return &logv1.Authority{}
	case networkPrefix:
		return &logv1.ClusterNetwork{}
	case nodePrefix:
		return &logv1.Node{}
	case volumePrefix:
		return &logv1.ClusterVolume{}
	case vmPrefix:
		return &logv1.VM{}
	}
	return nil
}

// AllRecords yields each record with its key, in the order of the keys. The records are read-only.
func (s *State) AllRecords() iter.Seq2[string, proto.Message] {
	return func(yield func(string, proto.Message) bool) {
		s.records.Scan(func(key string, r storedRecord) bool { return yield(key, r.msg) })
	}
}
