package mirrors

import (
	"errors"
	"fmt"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// A copy exists twice: as the directory that the real store manages, and as the few sectors of package blocks. The store
// owns the key, so it begins and ends each replication. In between, the block servers own the label, the content and the size.
//
//	before each call of the store   the directory gets the label, the size and a checksum of the sectors
//	after the call                  the sectors follow a new key, a removed key, a changed activity log and a replaced file
//
// A guest's block server locks the label, as a real one does. The store would wait for the end of any other server, and a
// simulated call takes no time, so that server is killed instead.

// stored is the state of the sectors that the directory shows.
type stored struct {
	label   *logv1.CopyLabel
	content blocks.Content
	sectors int
}

func (k *keeper) coldSectors() int {
	if k.w.Config.HasColdSectors {
		return world.ColdSectors
	}
	return 0
}

// maxBytes returns the size of the largest file that has some sectors. Each doubling beyond 1 GiB adds a sector, and only
// a file that has shrunk has fewer than 1 GiB would.
func (k *keeper) maxBytes(sectors int) int64 {
	const checksumBytes = 8

	if usual := 4 + k.coldSectors(); sectors >= usual {
		return 1 << 30 << (sectors - usual)
	}
	return checksumBytes + int64(sectors)
}

// minBytes returns the size of the smallest file that has some sectors.
func (k *keeper) minBytes(sectors int) int64 {
	if sectors == 0 {
		return 0
	}
	return k.maxBytes(sectors-1) + 1
}

// sectors returns the number of sectors for a size in MiB.
func (k *keeper) sectors(mib uint64) int {
	sectors := 4 + k.coldSectors()
	for int64(mib<<20) > k.maxBytes(sectors) && sectors < blocks.MaxSectors {
		sectors++
	}
	return sectors
}

// contentOf returns the sectors that stand for the data of a file.
func (k *keeper) contentOf(v *world.Volume) (content blocks.Content) {
	for i := range k.sectors(v.MiB) {
		if v.Data != 0 || i < k.coldSectors() {
			content[i] = uint32(chance.Scramble(v.Data+uint64(i))) | 1<<31
		}
	}
	return content
}

// WriteCopies brings the directories of a simulated machine's copies up to date.
func (k *keeper) WriteCopies(m *world.Machine) {
	for _, f := range k.files[m] {
		if !f.isRemoved() && !m.HasUnreadChanges(f.volume) {
			f.writeContent()
			f.writeSize()
			f.writeLabel()
		}
	}
}

func (f *file) writeContent() {
	content := f.volume.Blocks.Content()
	isCurrent := content == f.stored.content && f.volume.Data != 0
	if isCurrent || !f.volume.HasReplicationSessions {
		return
	}
	f.stored.content = content

	checksum := uint64(1)
	for _, value := range content {
		checksum = chance.Scramble(checksum + uint64(value))
	}
	f.machine.WriteData(f.volume, checksum)
	f.machine.SyncData(f.volume)
}

func (f *file) writeSize() {
	sectors := f.volume.Blocks.FileSectors()
	if sectors == f.stored.sectors {
		return
	}

	disk, err := f.machine.Files.Open(filepath.Join(f.volume.Dir(), blockserver.DiskFile), 0)
	world.Must(err)
	info, err := disk.Info()
	size := info.Size
	if sectors < f.stored.sectors {
		size = min(size, f.maxBytes(sectors))
	} else if size < f.minBytes(sectors) {
		size = max(min(int64(f.largestMiB<<20), f.maxBytes(sectors)), f.minBytes(sectors))
	}
	world.Must(errors.Join(err, disk.Truncate(size), disk.Sync(), disk.Close()))

	f.volume.MiB = uint64(size) >> 20
	f.stored.sectors = sectors
}

// writeLabel leaves out the activity log, so a log in the directory comes from the store.
func (f *file) writeLabel() {
	if f.volume.Blocks.Label == f.stored.label {
		return
	}
	f.stored.label = f.volume.Blocks.Label

	label := proto.CloneOf(f.stored.label)
	label.Log = nil
	label.SizeBytes = uint64(f.minBytes(int(label.SizeBytes / blocks.SectorBytes)))
	encoded, err := blockserver.EncodeLabel(label)
	world.Must(err)

	file, err := f.machine.Files.Open(f.labelPath(), 0)
	world.Must(err)
	_, err = file.WriteAt(encoded, 0)
	world.Must(errors.Join(err, file.Sync(), file.Close()))
}

func (f *file) labelPath() string { return filepath.Join(f.volume.Dir(), blockserver.LabelFile) }

// setLocked takes or releases the lock of the label.
func (f *file) setLocked(isLocked bool) {
	if isLocked && f.lock == nil {
		lock, err := f.machine.Files.Open(f.labelPath(), 0)
		world.Must(err)
		world.Must(lock.TryLock())
		f.lock = lock
	}
	if !isLocked && f.lock != nil {
		world.Must(f.lock.Close())
		f.lock = nil
	}
}

// ReadCopy lets the sectors of a simulated volume follow its directory.
func (k *keeper) ReadCopy(m *world.Machine, v *world.Volume, isReplaced bool) {
	hasKey, err := blockserver.IsReplicated(m.Files, v.Dir())
	world.Must(err)

	f := k.find(m, v.UID)
	if f == nil && !hasKey {
		return
	}
	if f == nil {
		f = k.beginReplication(m, v)
	}

	c := v.Blocks
	f.followSize()
	if v.StoredLabel.Log != nil {
		c.MarkChanged()
	}
	if isReplaced {
		world.Emit(k.w, Replaced{Machine: m, Volume: v})
		c.Replace(k.contentOf(v))
		f.stored.content = c.Content()
		f.stored.sectors = c.FileSectors()
	}

	// The store removes the key before it replaces the label.
	if !hasKey && v.StoredLabel.Epoch == nil {
		f.endReplication()
	}
}

// followSize passes the size on to which the sectors may grow. A stream grows a mirror, even if a VM has it open.
func (f *file) followSize() {
	desired := f.want().desired
	mib := f.volume.MiB
	if desired != nil && !desired.Replication.Writer {
		mib = max(mib, desired.SizeMib)
	}
	f.largestMiB = max(f.largestMiB, mib)
	f.volume.Blocks.Sectors = f.sectors(mib)
}

// beginReplication gives a volume with a new key its sectors.
func (k *keeper) beginReplication(m *world.Machine, v *world.Volume) *file {
	if k.ledgers[v.UID] == nil {
		k.ledgers[v.UID] = &blocks.Ledger{
			OnChange:    func() { world.Emit(k.w, Changed{Name: v.Name, UID: v.UID}) },
			OnLoss:      func(text string) { world.Emit(k.w, DataLost{Name: v.Name, Text: text}) },
			Observer:    observer{k.w, v.Name, v.UID},
			ColdSectors: k.coldSectors(),
		}
	}

	// The first session records the size in sectors.
	label := proto.CloneOf(v.StoredLabel)
	label.Log = nil
	label.SizeBytes = 0

	content := k.contentOf(v)
	if label.Partial {
		k.w.CountEvent("MirrorCreated")
		v.HasReplicationSessions = true
		content = blocks.Content{}
	}

	f := k.addFile(m, v)
	f.stored = stored{label: label, content: content, sectors: k.sectors(v.MiB)}
	v.Blocks = blocks.NewCopy(f, k.ledgers[v.UID], label, f.stored.sectors, content)

	key, err := blockserver.ReadPublicKey(m.Files, v.Dir())
	world.Must(err)
	v.Blocks.Key = key
	return f
}

// endReplication replaces the last copy of a volume by a file that guests open directly.
func (f *file) endReplication() {
	m := f.machine
	last := f.volume
	f.w.TraceText(m, fmt.Sprintf("volume %s (%s) has one copy again", last.Name, last.UID))
	f.w.CountEvent("ReplicationEnded")
	world.Emit(f.w, Ending{Machine: m, Volume: last})

	// For the faults and the streams that still refer to the old value, the copy is removed.
	sole := &world.Volume{VolumeFiles: last.VolumeFiles, IsOfEarlierNode: last.IsOfEarlierNode}
	m.Volumes[last.UID] = sole
	if last.HasReplicationSessions {
		world.Emit(f.w, world.VolumeWritten{Machine: m, Volume: sole})
	}
	if fault, _ := last.Blocks.Fault(); fault == logv1.FileFault_FILE_FAULT_SHRUNK {
		delete(m.Volumes, last.UID)
		world.Emit(f.w, world.VolumeVanished{UID: last.UID})
	}
	last.Blocks.Ledger.Reset(last.StoredLabel.LastWriteEpoch)
}
