// Package memrestic is a restic in memory. It passes one contract test with the real restic.Client.
//
// A [Target] has the snapshots, the data and the locks of a repository. A [Client] runs the commands of one process, and
// lets its owner pause or fail each command at each [Stage].
//
// As in restic, a command that writes has a shared lock, one that removes has an exclusive lock, and readers have none.
// Snapshots share equal files, whose data stay until a pruning finds no snapshot with them. The package assumes that a
// living process keeps its lock, which restic.Client ensures while that process renews it, and that each staged file is readable.
package memrestic

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/rpc/backup/restic"
)

// staleAfter is the age at which restic removes a lock of another machine.
const staleAfter = 30 * time.Minute

// Target is a repository.
type Target struct {
	// Snapshots are in the order of their creation. The owner may remove some.
	Snapshots []*Snapshot
	// Elapsed is the real time, which ages the locks. The owner advances it.
	Elapsed time.Duration
	// RefusesDeletions makes the target append-only.
	RefusesDeletions bool

	random *rand.Rand
	// data has the content of each stored file. The value is false while that content is mislaid.
	data  map[string]bool
	locks []*lock
}

// NewTarget returns an empty repository, which draws its ids from random.
func NewTarget(random *rand.Rand) *Target { return &Target{random: random, data: map[string]bool{}} }

// Snapshot is a stored snapshot, with the faults that the owner of its target has given it.
type Snapshot struct {
	restic.Snapshot
	// IsMislaid means that its file is absent, and IsUnreadable that the file is damaged.
	IsMislaid, IsUnreadable bool
	// ShownTags, if set, replace the tags.
	ShownTags []string

	files []file // sorted by path
}

type file struct {
	path, content string
	modTime       time.Time
}

type lock struct {
	host        string
	isExclusive bool
	// orphanedAt is Target.Elapsed at the death of the owner.
	isOrphaned bool
	orphanedAt time.Duration
}

// Find returns the snapshot whose id begins with a prefix, also if it has a fault, or nil.
func (t *Target) Find(prefix string) *Snapshot {
	i := slices.IndexFunc(t.Snapshots, func(s *Snapshot) bool { return strings.HasPrefix(s.ID, prefix) })
	if i < 0 {
		return nil
	}
	return t.Snapshots[i]
}

// Remove removes a snapshot if it exists, and keeps its data.
func (t *Target) Remove(id string) {
	t.Snapshots = slices.DeleteFunc(t.Snapshots, func(s *Snapshot) bool { return s.ID == id })
}

// MislayData hides the content of a random file of a snapshot, as if its pack were lost and the index were rebuilt.
func (t *Target) MislayData(snapshot *Snapshot) {
	t.data[snapshot.files[t.random.IntN(len(snapshot.files))].content] = false
}

// Repair undoes all faults of snapshots and data.
func (t *Target) Repair() {
	for _, snapshot := range t.Snapshots {
		snapshot.IsMislaid = false
		snapshot.IsUnreadable = false
		snapshot.ShownTags = nil
	}
	for content := range t.data { // any order: all get the same value
		t.data[content] = true
	}
}

func (t *Target) add(files []file, tags []string, now time.Time) (_ *Snapshot, addedBytes uint64) {
	for _, f := range files {
		if !t.data[f.content] {
			t.data[f.content] = true
			addedBytes += uint64(len(f.content))
		}
	}

	id := fmt.Sprintf("%016x%016x%016x%016x", t.random.Uint64(), t.random.Uint64(), t.random.Uint64(), t.random.Uint64())
	snapshot := &Snapshot{Snapshot: restic.Snapshot{ID: id, Time: now, Tags: slices.Clone(tags)}, files: files}
	t.Snapshots = append(t.Snapshots, snapshot)
	return snapshot, addedBytes
}

// check returns an error unless each snapshot that the target lists is readable, and has its data.
func (t *Target) check() error {
	for _, snapshot := range t.Snapshots {
		lacksData := slices.ContainsFunc(snapshot.files, func(f file) bool { return !t.data[f.content] })
		if !snapshot.IsMislaid && (snapshot.IsUnreadable || lacksData) {
			return restic.Damagedf("the snapshot %.8s has errors", snapshot.ID)
		}
	}
	return nil
}

func (t *Target) usedData() map[string]bool {
	used := map[string]bool{}
	for _, snapshot := range t.Snapshots {
		if snapshot.IsMislaid {
			continue
		}
		for _, f := range snapshot.files {
			used[f.content] = true
		}
	}
	return used
}

// prune frees the data of no listed snapshot. A mislaid snapshot that loses data is then gone permanently.
func (t *Target) prune() {
	t.data = t.usedData()
	t.Snapshots = slices.DeleteFunc(t.Snapshots, func(s *Snapshot) bool {
		return slices.ContainsFunc(s.files, func(f file) bool { return !t.data[f.content] })
	})
}

// lock takes a lock. Like restic.Client, it removes the stale ones first.
func (t *Target) lock(host string, isExclusive bool) (*lock, error) {
	t.locks = slices.DeleteFunc(t.locks, func(l *lock) bool {
		return l.isOrphaned && (l.host == host || t.Elapsed-l.orphanedAt > staleAfter)
	})
	if slices.ContainsFunc(t.locks, func(l *lock) bool { return isExclusive || l.isExclusive }) {
		return nil, &restic.Error{Cause: restic.ErrLocked, Detail: "by another process"}
	}

	taken := &lock{host: host, isExclusive: isExclusive}
	t.locks = append(t.locks, taken)
	return taken, nil
}

func (t *Target) unlock(taken *lock) {
	t.locks = slices.DeleteFunc(t.locks, func(l *lock) bool { return l == taken })
}
