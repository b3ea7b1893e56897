package cluster

import (
	"encoding/binary"
	"math/bits"
	"strings"

	"github.com/tidwall/btree"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// State is everything that the cluster has agreed on. Apply is the only way it
// changes. It is one ordered table of immutable records, and indexes that are
// derived from it.
type State struct {
	records *btree.Map[string, record]
	meta    *logv1.Meta

	// The sum of the records' hashes; kept only once somebody has asked for it.
	hash    uint64
	hashing bool

	// Derived from the records, never stored.
	idx            indexes
	hostCount      int
	eventBytes     int
	buried         int
	keep           retention
	serversVersion uint64

	// What changed since the last Changes, oldest first; nil in a snapshot.
	dirty []Change
	track bool
}

type record struct {
	msg  proto.Message
	hash uint64 // when the state keeps its hash
}

// Change is one record as an entry left it.
type Change struct {
	Index uint64
	Key   string
	// Record is nil when it was deleted. It must not be changed.
	Record proto.Message
	value  []byte
}

// VM says that the change is one of a VM, and of which name.
func (c *Change) VM() (name string, ok bool) { return strings.CutPrefix(c.Key, vmPrefix) }

// HostKey reports whether the change is one of an SSH host key, and returns the name of its VM.
func (c *Change) HostKey() (vm string, ok bool) { return strings.CutPrefix(c.Key, hostKeyPrefix) }

// Volume says that the change is one of a volume, and of which name.
func (c *Change) Volume() (name string, ok bool) { return strings.CutPrefix(c.Key, volumePrefix) }

// Node says that the change is one of a node, and of which id.
func (c *Change) Node() (id uint64, ok bool) {
	key, ok := strings.CutPrefix(c.Key, nodePrefix)
	if !ok {
		return 0, false
	}
	return binary.BigEndian.Uint64([]byte(key)), true
}

// Artifact says that the change is one of an artifact, and of which digest.
func (c *Change) Artifact() (digest string, ok bool) { return strings.CutPrefix(c.Key, artifactPrefix) }

// Snapshot says that the change is one of a VM's snapshot, and of which name.
func (c *Change) Snapshot() (name string, ok bool) { return strings.CutPrefix(c.Key, snapshotPrefix) }

// Value is the record as it is stored, encoded when it is first asked for: what
// is changed again soon is never encoded at all. It is nil for a deletion.
func (c *Change) Value() []byte {
	if c.value == nil && c.Record != nil {
		c.value = logv1.Encode(c.Record)
	}
	return c.value
}

// New returns the state before the first entry.
func New() *State {
	return &State{
		records: btree.NewMap[string, record](0),
		meta:    &logv1.Meta{},
		keep:    retention{removals: 1 << 16, eventBytes: 8 << 20, eventAge: 7 * 24 * 3600 * 1e9},
		track:   true,
	}
}

// Freeze returns the state as it is now, in constant time. It never changes,
// and may be read from any goroutine.
func (s *State) Freeze() *State {
	c := *s
	c.records = s.records.Copy()
	s.idx.copyTo(&c.idx)
	c.dirty, c.track = nil, false
	return &c
}

const (
	artifactPrefix = "a/"
	dedupePrefix   = "d/"
	eventPrefix    = "e/"
	floorPrefix    = "f/"
	historyPrefix  = "h/"
	hostKeyPrefix  = "i/"
	kernelsKey     = "k"
	metaKey        = "m"
	networkPrefix  = "w/"
	nodePrefix     = "n/"
	removedPrefix  = "r/"
	sessionPrefix  = "c/"
	snapshotPrefix = "s/"
	tokenPrefix    = "token/"
	userPrefix     = "user/"
	caKey          = "ca"
	vmPrefix       = "v/"
	volumePrefix   = "b/"
)

func vmKey(name string) string         { return vmPrefix + name }
func nodeKey(id uint64) string         { return nodePrefix + be(id) }
func historyKey(name string) string    { return historyPrefix + name }
func artifactKey(digest string) string { return artifactPrefix + digest }
func eventKey(index uint64, n int) string {
	return eventPrefix + be(index) + be(uint64(n))[6:]
}

// be is a number as eight bytes whose order is the number's.
func be(n uint64) string {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	return string(b[:])
}

func get[M proto.Message](s *State, key string) (m M) {
	if r, ok := s.records.Get(key); ok {
		return r.msg.(M)
	}
	return m
}

func ascend[M proto.Message](s *State, prefix, after string, f func(M) bool) {
	s.records.Ascend(prefix+after, func(k string, r record) bool {
		if len(k) < len(prefix) || k[:len(prefix)] != prefix {
			return false
		}
		if k == prefix+after {
			return true
		}
		return f(r.msg.(M))
	})
}

// put stores a record, which must not be changed afterwards, and keeps the
// hash and the indexes true.
func (s *State) put(key string, m proto.Message) {
	switch m := m.(type) { // whatever changes says when
	case *logv1.VM:
		m.Revision = s.meta.GetApplied()
	case *logv1.Node:
		m.Revision = s.meta.GetApplied()
	case *logv1.ArtifactRecord:
		m.Revision = s.meta.GetApplied()
	case *logv1.ClusterVolume:
		m.Revision = s.meta.GetApplied()
	case *logv1.ClusterNetwork:
		m.Revision = s.meta.GetApplied()
	case *logv1.VMSnapshot:
		m.Revision = s.meta.GetApplied()
	}
	c := Change{Index: s.meta.GetApplied(), Key: key, Record: m}
	r := record{msg: m}
	if s.hashing {
		r.hash = recordHash(key, c.Value())
	}
	s.store(key, r)
	if s.track {
		s.dirty = append(s.dirty, c)
	}
}

func (s *State) store(key string, r record) {
	old, _ := s.records.Set(key, r)
	s.hash += r.hash - old.hash
	s.reindex(old.msg, r.msg)
}

func (s *State) del(key string) {
	old, ok := s.records.Delete(key)
	if !ok {
		return
	}
	s.hash -= old.hash
	s.reindex(old.msg, nil)
	if s.track {
		s.dirty = append(s.dirty, Change{Index: s.meta.GetApplied(), Key: key})
	}
}

// Hash is equal for equal states, and (but for chance) only for those. The first
// time it looks at every record. From then on the state keeps it up, which means
// that every record is encoded; a frozen one looks at every record each time,
// unless it was kept when it was frozen.
func (s *State) Hash() uint64 {
	if s.hashing {
		return s.hash
	}
	sum, sums := uint64(0), make(map[string]record, s.records.Len())
	s.records.Scan(func(key string, r record) bool {
		r.hash = recordHash(key, logv1.Encode(r.msg))
		sum += r.hash
		if s.track {
			sums[key] = r
		}
		return true
	})
	if s.track {
		// any order: each into its own place
		for key, r := range sums {
			s.records.Set(key, r)
		}
		s.hash, s.hashing = sum, true
	}
	return sum
}

// recordHash is summed over the records, so that the hash of the state follows
// each change in constant time.
func recordHash(key string, b []byte) uint64 {
	h := uint64(len(key))<<32 ^ uint64(len(b))
	for i := range len(key) {
		h = mix(h, uint64(key[i]))
	}
	for len(b) >= 8 {
		h = mix(h, binary.LittleEndian.Uint64(b))
		b = b[8:]
	}
	for _, c := range b {
		h = mix(h, uint64(c))
	}
	// Spread every bit over all, for the sum (SplitMix64's finisher).
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

func mix(h, word uint64) uint64 { return bits.RotateLeft64((h^word)*0x9e3779b97f4a7c15, 29) }

// Changes returns what changed since it was last called, oldest first. The next
// change overwrites it.
func (s *State) Changes() []Change {
	d := s.dirty
	s.dirty = s.dirty[:0]
	return d
}
