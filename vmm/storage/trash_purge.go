package storage

import (
	"cmp"
	"encoding/base32"
	"encoding/json"
	"io"
	"path"
	"path/filepath"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A host that needs space purges disks before their period has ended, but only if that helps. Suppose that 700 MiB are
// free, the shortage ends at 6 GiB, and the trash has a volume of 2 MiB. Nothing would change without that volume, so it stays.
//
// choosePurge makes that decision, both for the sweeps and for the forecast that users get before a deletion.

// purgeRank orders the disks that may go early, the least valuable first.
type purgeRank int

const (
	rankDisposable purgeRank = iota
	rankVerifiedCopy
	rankSpareCopy
	rankReverted
	rankLastCopy
	// rankProtected is for the cluster's inferences about persistent data that may exist nowhere else. Those never go early.
	rankProtected
)

func (e *Expiry) purgeRank() purgeRank {
	if e.Disposable {
		return rankDisposable
	}

	switch e.Cause {
	case logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY:
		return rankVerifiedCopy
	case logv1.DeletionCause_DELETION_CAUSE_REVERTED:
		return rankReverted
	case logv1.DeletionCause_DELETION_CAUSE_REQUESTED:
		if e.Spare {
			return rankSpareCopy
		}
		return rankLastCopy
	}
	return rankProtected
}

func (e *Expiry) mayPurgeEarly() bool { return e.purgeRank() != rankProtected }

// inPurgeOrder returns those of some disks that may go early, in the order in which they do. It reuses the slice.
func inPurgeOrder(disks []trashedDisk) []trashedDisk {
	disks = slices.DeleteFunc(disks, func(disk trashedDisk) bool { return !disk.Expiry.mayPurgeEarly() })
	slices.SortFunc(disks, func(a, b trashedDisk) int {
		return cmp.Or(cmp.Compare(a.Expiry.purgeRank(), b.Expiry.purgeRank()), cmp.Compare(a.end(), b.end()))
	})
	return disks
}

func sumBytes(disks []trashedDisk) (bytes int64) {
	for _, disk := range disks {
		bytes += max(disk.Bytes, 0) // it may be unmeasured
	}
	return bytes
}

// purgeGoals returns the amounts of free space at which something gets better, the highest first. The list is empty if
// the host needs no space after it has written some bytes.
func (s diskSpace) purgeGoals(bytes int64, hasShortage bool) []int64 {
	// A host can stay just above the threshold for years, and its users still need their trash.
	if !hasShortage && s.free-bytes >= s.threshold() {
		return nil
	}

	goals := []int64{bytes + s.enough()} // the shortage ends, and paused guests continue
	if !hasShortage {
		goals = append(goals, bytes+s.threshold()) // no shortage begins
	}

	reserve := s.threshold() / 8 // the daemon and the guests that still run can write for a while
	return append(goals, bytes+reserve, bytes+min(margin, reserve))
}

// choosePurge returns the disks to purge for the highest goal that the trash can reach, the least valuable first.
func choosePurge(trash []trashedDisk, freeBytes int64, goals []int64) []trashedDisk {
	disks := inPurgeOrder(trash)
	reachable := freeBytes + sumBytes(disks)
	best := slices.IndexFunc(goals, func(goal int64) bool { return goal <= reachable })
	if best < 0 {
		return nil
	}

	// Each disk stays if the goal is reached without it. The most valuable ones get that chance first.
	surplus := reachable - goals[best]
	var chosen []trashedDisk
	for _, disk := range slices.Backward(disks) {
		if disk.Bytes <= surplus {
			surplus -= max(disk.Bytes, 0)
		} else {
			chosen = append(chosen, disk)
		}
	}
	slices.Reverse(chosen)
	return chosen
}

// MakeRoom purges disks that may go early, so that bytes can be written without a shortage, or else at all.
func (l *Orphans) MakeRoom(bytes int64) { l.makeRoom(bytes, false) }

func (l *Orphans) makeRoom(bytes int64, hasShortage bool) {
	l.measureTrash()

	// The space is measured only once, because Btrfs and ZFS free that of a file some time after its deletion.
	space, err := measureSpace(l.sys, l.trashDir)
	if err != nil {
		return
	}

	goals := space.purgeGoals(bytes, hasShortage)
	if len(goals) == 0 {
		return
	}

	// A disk that an admin is reading can't be purged, so it must not make a goal seem reachable.
	isLocked := func(disk trashedDisk) bool {
		return CheckDisksUnlocked(l.sys, filepath.Join(l.trashDir, disk.id, orphanData)) != nil
	}

	var purged []trashedDisk
	for _, disk := range choosePurge(slices.DeleteFunc(l.trash.all(), isLocked), space.free, goals) {
		if l.purge(disk, "the host needs its space") {
			purged = append(purged, disk)
		}
	}
	if len(purged) > 0 {
		l.recordPurge(purged)
	}
}

// measureTrash measures the directories that have come into the trash.
func (l *Orphans) measureTrash() {
	for _, disk := range l.trash.all() {
		if disk.Bytes == unmeasured {
			disk.Bytes = hostfs.Usage(l.sys, filepath.Join(l.trashDir, disk.id, orphanData))
			l.storeRemaining(disk)
		}
	}
}

// ForecastTrash returns the uids of the volumes that would be purged at once, if they got these desired states now.
func (l *Orphans) ForecastTrash(volumes []*logv1.DesiredVolume, hasShortage bool) (purgedUIDs []string, _ error) {
	space, err := measureSpace(l.sys, l.trashDir)
	if err != nil {
		return nil, err
	}
	goals := space.purgeGoals(0, hasShortage)
	if len(goals) == 0 {
		return nil, nil
	}

	var added []trashedDisk
	for _, desired := range volumes {
		if !l.volumes.Has(desired.Uid) || isEmpty(l.sys, l.volumes.DiskPath(desired.Uid)) {
			continue
		}
		orphan := Orphan{UID: desired.Uid, Bytes: hostfs.Usage(l.sys, l.volumes.DiskPath(desired.Uid))}
		added = append(added, trashedDisk{Orphan: orphan.deletedAs(desired.Deletion), storedAt: l.sys.Uptime()})
	}

	// Without space for their descriptions, the disks skip the trash.
	purged := added
	if space.free >= maxRecordBytes {
		l.measureTrash()
		purged = choosePurge(slices.Concat(l.trash.all(), added), space.free, goals)
	}
	for _, disk := range purged {
		if isAdded := disk.id == ""; isAdded {
			purgedUIDs = append(purgedUIDs, disk.UID)
		}
	}
	return purgedUIDs, nil
}

// The newest purges are stored, because a full disk often also keeps the cluster from recording them at once.
const (
	purgesFile = "purged.json"

	// The limits of HostFacts.purges.
	maxPurges     = 8
	maxPurgeNames = 10
)

// purgeRecord is the stored form of a logv1.TrashPurge.
type purgeRecord struct {
	ID    string   `json:"id"`
	Disks []string `json:"disks"`
	Count uint32   `json:"count"`
	Bytes int64    `json:"bytes"`
}

// recordPurge notes that some disks, of which the last is the most valuable, have gone early.
func (l *Orphans) recordPurge(disks []trashedDisk) {
	var id [16]byte
	_, _ = io.ReadFull(l.sys.Random(), id[:]) // never fails
	purge := purgeRecord{ID: base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(id[:]), Count: uint32(len(disks)), Bytes: sumBytes(disks)}
	for _, disk := range slices.Backward(disks[max(len(disks)-maxPurgeNames, 0):]) {
		name := strings.ToValidUTF8(path.Join(disk.VM, disk.Disk), "?")
		if disk.Expiry.Spare || disk.isOutdated() {
			name = "a surplus copy of " + name
		}
		purge.Disks = append(purge.Disks, name)
	}

	l.trash.mu.Lock()
	defer l.trash.mu.Unlock()
	purges := append(l.trash.purges, purge)
	l.trash.purges = purges[max(len(purges)-maxPurges, 0):]
	warnIfError(l.log, "failed to store a purge of the trash", vfs.WriteJSON(l.sys, filepath.Join(filepath.Dir(l.trashDir), purgesFile), l.trash.purges))
}

func (l *Orphans) loadPurges() {
	content, err := vfs.ReadFile(l.sys, filepath.Join(filepath.Dir(l.trashDir), purgesFile), maxRecordBytes)
	if err != nil { // most hosts have never purged a disk
		return
	}

	l.trash.mu.Lock()
	defer l.trash.mu.Unlock()
	warnIfError(l.log, "failed to read the purges of the trash", json.Unmarshal(content, &l.trash.purges))
}

// Purges returns HostFacts.purges.
func (l *Orphans) Purges() (list []*logv1.TrashPurge) {
	l.trash.mu.Lock()
	defer l.trash.mu.Unlock()
	for _, purge := range l.trash.purges {
		list = append(list, &logv1.TrashPurge{Id: purge.ID, Disks: purge.Disks, Count: purge.Count, FreedMib: ceilMiB(purge.Bytes)})
	}
	return list
}
