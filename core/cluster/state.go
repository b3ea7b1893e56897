package cluster

import (
	"encoding/binary"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// State is the cluster's replicated state: one ordered table of immutable records, and indexes
// derived from it. Only a log entry changes it.
type State struct {
	records recordTable
	meta    *logv1.Meta

	// hash is the sum of the records' hashes, maintained from the first call of Hash (hashing).
	hash    uint64
	hashing bool

	// The indexes are maintained by reindexRecord and never stored. Each comment gives key -> value. A
	// key in parentheses concatenates its parts, with numbers in big-endian order, so a prefix selects a
	// sorted range.
	idx            indexes
	addresses      network.Index
	hosts          placement.Index
	usage          index.Usage
	catalog        index.Catalog
	holders        network.FloatingIndex
	hostCount      int
	networkModes   [logv1.NetworkMode_NETWORK_MODE_ROOT + 1]int // how many nodes have reported each
	eventBytes     int
	resourceBytes  int // the sum of record.bytes
	answerCount    int // the sum of idx.AnswerCounts
	tombstoneCount int
	retention      record.Limits
	serversVersion uint64
	rightsRevision uint64

	// dirty lists the changes since the last call of Changes, oldest first. A frozen state tracks none.
	dirty        []Change
	trackChanges bool

	// Only a fork that decides has these. task is the one that is running, or the zero value.
	variant *Variant
	task    task
}

type storedRecord struct {
	msg   proto.Message
	hash  uint64 // set only if State.hashing
	bytes int    // see resourceSize
}

// Change is a write or deletion of one record by the entry at Index.
type Change struct {
	Index uint64
	Key   string
	// Record is read-only, and nil for a deletion.
	Record proto.Message
	value  []byte

	previous proto.Message // nil for a creation
	task     task          // that has made the change, or the zero value
}

// VM returns the name of the changed VM, or false for another kind of record.
func (c *Change) VM() (name string, ok bool) { return strings.CutPrefix(c.Key, vmPrefix) }

// HostKey reports whether the change is one of an SSH host key, and returns the name of its VM.
func (c *Change) HostKey() (vm string, ok bool) { return strings.CutPrefix(c.Key, hostKeyPrefix) }

// Volume returns the name of the changed volume, or false for another kind of record.
func (c *Change) Volume() (name string, ok bool) { return strings.CutPrefix(c.Key, volumePrefix) }

// Node returns the id of the changed node, or false for another kind of record.
func (c *Change) Node() (id uint64, ok bool) {
	key, ok := strings.CutPrefix(c.Key, nodePrefix)
	if !ok {
		return 0, false
	}
	return binary.BigEndian.Uint64([]byte(key)), true
}

// Artifact returns the digest of the changed artifact, or false for another kind of record.
func (c *Change) Artifact() (digest string, ok bool) { return strings.CutPrefix(c.Key, artifactPrefix) }

// Snapshot returns the name of the changed VM snapshot, or false for another kind of record.
func (c *Change) Snapshot() (name string, ok bool) { return strings.CutPrefix(c.Key, snapshotPrefix) }

// Value returns the encoded record, or nil for a deletion. Encoding is lazy, so a version that is
// replaced soon is never encoded.
func (c *Change) Value() []byte {
	if c.value == nil && c.Record != nil {
		c.value = encodeRecord(c.Record)
	}
	return c.value
}

// New returns the state before the first entry.
func New() *State {
	return &State{
		meta:         &logv1.Meta{},
		retention:    record.CurrentLimits(),
		trackChanges: true,
	}
}

// ReadOnlyCopy returns an immutable copy of the state in constant time. The copy may be read from any
// goroutine.
func (s *State) ReadOnlyCopy() *State {
	frozen := *s
	frozen.records = s.records.Copy()
	s.idx.copyTo(&frozen.idx)
	frozen.addresses = s.addresses.Copy()
	frozen.hosts = s.hosts.Copy()
	frozen.usage = s.usage.Copy()
	frozen.catalog = s.catalog.Copy()
	frozen.holders = s.holders.Copy()

	frozen.dirty = nil
	frozen.trackChanges = false
	return &frozen
}

// Fork returns a private copy of a frozen state, to which entries can be applied. Any goroutine may call it.
func (s *State) Fork() *State {
	// ReadOnlyCopy writes to the roots of the trees, which other goroutines read. So it gets private roots.
	private := *s
	return private.ReadOnlyCopy()
}

// The key of a record is one of these prefixes and its name or id. A record that exists only once has a fixed key.
const (
	artifactPrefix = "a/"
	bugPrefix      = "x/"
	dedupePrefix   = "d/"
	eventPrefix    = "e/"
	floatingPrefix = "g/"
	floorPrefix    = "f/"
	historyPrefix  = "h/"
	hostKeyPrefix  = "i/"
	importPrefix   = "import/"
	kernelsKey     = "k"
	metaKey        = "m"
	networkPrefix  = "w/"
	nodePrefix     = "n/"
	removedPrefix  = "r/"
	rootPrefix     = "y/"
	secretPrefix   = "p/"
	sessionPrefix  = "c/"
	snapshotPrefix = "s/"
	tokenPrefix    = "token/"
	userPrefix     = "user/"
	caKey          = "ca"
	vmPrefix       = "v/"
	volumePrefix   = "b/"

	backupConfigKey    = "backups"
	backupStatusPrefix = "backup/"
	inventoryPrefix    = "inventory/"
	webhookKey         = "webhook"
)

func vmKey(name string) string         { return vmPrefix + name }
func nodeKey(id uint64) string         { return nodePrefix + sortKey(id) }
func historyKey(name string) string    { return historyPrefix + name }
func artifactKey(digest string) string { return artifactPrefix + digest }

// eventKey returns the key of the nth event of the entry at index. The key has only the two low bytes of n.
func eventKey(index uint64, n int) string {
	lowBytes := sortKey(uint64(n))[sortKeyBytes-2:]
	return eventPrefix + sortKey(index) + lowBytes
}

// sortKeyBytes is the length of each result of sortKey.
const sortKeyBytes = 8

// sortKey encodes n as eight big-endian bytes, which sort in numeric order.
func sortKey(n uint64) string {
	var b [sortKeyBytes]byte
	binary.BigEndian.PutUint64(b[:], n)
	return string(b[:])
}

// uidKey encodes a uid as its length and its text, so no result is the prefix of another. The uid 1-100 then follows
// 1-99, and a new resource often has the highest key, which an index appends without a search.
func uidKey(uid string) string { return string(rune(len(uid))) + uid }

// getRecord returns the record with a key, or nil.
func getRecord[M proto.Message](s *State, key string) M {
	stored, ok := s.records.of(key).Get(key)
	if !ok {
		var none M
		return none
	}
	return stored.msg.(M)
}

// ascendRecords calls f for each record with a prefix whose key comes after prefix+after, until f returns false.
func ascendRecords[M proto.Message](s *State, prefix, after string, f func(M) bool) {
	s.records.of(prefix).Ascend(prefix+after, func(key string, stored storedRecord) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		if key == prefix+after { // Ascend includes its starting point
			return true
		}
		return f(stored.msg.(M))
	})
}

// insertRecord adds or replaces a record in the table, updates the sums and the indexes, and returns the previous record or nil.
func (s *State) insertRecord(key string, stored storedRecord) proto.Message {
	stored.bytes = resourceSize(stored.msg)
	old, _ := s.records.of(key).Set(key, stored)

	s.resourceBytes += stored.bytes - old.bytes
	s.hash += stored.hash - old.hash
	s.reindexRecord(key, old.msg, stored.msg)
	return old.msg
}

// storeRecord writes a record to the table and to the list of changes, without any effect on other records.
func (s *State) storeRecord(key string, msg proto.Message) {
	written := Change{Index: s.meta.GetApplied(), Key: key, Record: msg, task: s.task}
	stored := storedRecord{msg: msg}
	if s.hashing {
		stored.hash = record.Hash(key, written.Value())
	}

	written.previous = s.insertRecord(key, stored)
	if s.trackChanges {
		s.dirty = append(s.dirty, written)
	}
}

// removeRecord is storeRecord for a deletion. The record need not exist.
func (s *State) removeRecord(key string) {
	old, existed := s.records.of(key).Delete(key)
	if !existed {
		return
	}

	s.hash -= old.hash
	s.resourceBytes -= old.bytes
	s.reindexRecord(key, old.msg, nil)
	if s.trackChanges {
		s.dirty = append(s.dirty, Change{Index: s.meta.GetApplied(), Key: key, previous: old.msg, task: s.task})
	}
}

// Hash returns a checksum for comparing states. The first call encodes every record. From then on
// the hash is maintained, at the cost of encoding each change. A state that was frozen before the
// first call recomputes the hash every time.
func (s *State) Hash() uint64 {
	if s.hashing {
		return s.hash
	}

	isFrozen := !s.trackChanges

	var sum uint64
	hashed := make(map[string]storedRecord, s.records.Len())
	s.records.Scan(func(key string, stored storedRecord) bool {
		stored.hash = record.Hash(key, encodeRecord(stored.msg))
		sum += stored.hash
		if !isFrozen {
			hashed[key] = stored
		}
		return true
	})

	// Other goroutines may read a frozen state, so it can't store the result.
	if isFrozen {
		return sum
	}

	// any order: the keys are distinct
	for key, stored := range hashed {
		s.records.of(key).Set(key, stored)
	}
	s.hash = sum
	s.hashing = true
	return sum
}

// Changes returns the changes since its last call, oldest first. The slice is valid only until the
// state changes again.
func (s *State) Changes() []Change {
	changes := s.dirty
	s.dirty = s.dirty[:0]
	return changes
}
