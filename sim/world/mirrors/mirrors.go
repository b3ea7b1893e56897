// Package mirrors is the part of a simulated host that keeps the copies of replicated volumes. The package follows the desired state
// as vmm/executor does, and runs the block servers of package blocks.
//
// The receiver of a mirror, and a session without a guest, end with the daemon. The session of a guest survives it,
// and is frozen with its guest.
// Beside the faults of package blocks, a block server may be killed (SessionKilled), and a file that no VM has
// open may be destroyed (CopyGone). [Disk] has the ways in which a file can misbehave.
package mirrors

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// The events of copies.
type (
	// Changed follows each change of a copy, or of what the guests of its volume were told.
	Changed struct {
		world.External
		Name, UID string
	}
	// DataLost has a blocks.Ledger.OnLoss.
	DataLost struct {
		world.External
		Name, Text string
	}
	// SessionStarting precedes a session. Guest may be nil. The volume's Data are current unless HasReplicationSessions is set.
	SessionStarting struct {
		world.External
		Machine *world.Machine
		Volume  *world.Volume
		Guest   *world.Guest
	}
	// SessionEnded follows a session. Err is nil unless the writer has crashed or failed.
	SessionEnded struct {
		world.External
		UID string
		Err error
	}
	// Replaced precedes the restore of a volume's file from a snapshot.
	Replaced struct {
		world.External
		Machine *world.Machine
		Volume  *world.Volume
	}
	// Ending precedes the end of a replication, and has the last copy.
	Ending struct {
		world.External
		Machine *world.Machine
		Volume  *world.Volume
	}
)

// keeper manages the copies of replicated volumes on all simulated machines. It is the world's Replicator.
type keeper struct {
	w       *world.World
	files   map[*world.Machine][]*file
	ledgers map[string]*blocks.Ledger // by uid
	created map[fileID]*world.Daemon  // a daemon creates each mirror once
}

type fileID struct {
	uid          string
	node, copyID uint64
}

// Attach gives the hosts of a new world the means to keep copies.
func Attach(w *world.World) {
	k := &keeper{
		w:       w,
		files:   map[*world.Machine][]*file{},
		ledgers: map[string]*blocks.Ledger{},
		created: map[fileID]*world.Daemon{},
	}
	w.Replicator = k

	world.Observe(w, func(e world.ActionIssued) {
		for _, c := range e.Action.Assignment.GetVolumes() {
			if f := k.find(e.Daemon.Machine, c.Volume.Uid); f != nil && e.Action.Verb == vmm.TakeOver {
				f.desiredAtStart = c.Volume.Replication
			}
		}
	})
}

func (k *keeper) find(m *world.Machine, uid string) *file {
	if i := slices.IndexFunc(k.files[m], func(f *file) bool { return f.volume == m.Volumes[uid] }); i >= 0 {
		return k.files[m][i]
	}
	return nil
}

func (k *keeper) coldSectors() int {
	if k.w.Config.HasColdSectors {
		return world.ColdSectors
	}
	return 0
}

// sectors returns the size of the simulated file for a size in MiB. Each doubling beyond 1 GiB adds a sector.
func (k *keeper) sectors(mib uint64) int {
	sectors := 4 + k.coldSectors()
	for mib > 1024 && sectors < blocks.MaxSectors {
		mib /= 2
		sectors++
	}
	return sectors
}

// contentOf returns the sectors that stand for the data of a writer's file.
func (k *keeper) contentOf(data, mib uint64) (content blocks.Content) {
	for i := range k.sectors(mib) {
		if data != 0 || i < k.coldSectors() {
			content[i] = uint32(chance.Scramble(data+uint64(i))) | 1<<31
		}
	}
	return content
}

// label gives a volume a label, a key and simulated content.
func (k *keeper) label(m *world.Machine, v *world.Volume, label *logv1.CopyLabel, content blocks.Content) *file {
	if k.ledgers[v.UID] == nil {
		k.ledgers[v.UID] = &blocks.Ledger{
			OnChange:    func() { world.Emit(k.w, Changed{Name: v.Name, UID: v.UID}) },
			OnLoss:      func(text string) { world.Emit(k.w, DataLost{Name: v.Name, Text: text}) },
			Observer:    observer{k.w, v.Name, v.UID},
			ColdSectors: k.coldSectors(),
		}
	}

	f := k.addFile(m, v)
	v.Blocks = blocks.NewCopy(f, k.ledgers[v.UID], label, k.sectors(v.MiB), content)
	return f
}

func (k *keeper) addFile(m *world.Machine, v *world.Volume) *file {
	f := &file{
		keeper:  k,
		machine: m,
		volume:  v,
		daemon:  m.Daemon,
		boots:   m.Boots,
		rand:    k.w.Stream(fmt.Sprint(m.Name, v.UID, k.w.Now)),
	}
	k.files[m] = append(k.files[m], f)
	return f
}

// CreateMirror creates an empty copy of a volume on a simulated machine. It returns the reason for a failure, or "".
func (k *keeper) CreateMirror(m *world.Machine, o *logv1.DesiredVolume) string {
	id := fileID{o.Uid, m.ID, o.CopyId}
	if o.Created || k.created[id] == m.Daemon {
		return "this host had the copy, and it is gone"
	}
	if _, full := k.w.DrawFailpoint("VolumeFull", m.Place(), k.w.Rates.VolumeFull, 0, 0); full {
		return "no space for the copy"
	}

	v := world.NewVolume(o)
	v.HasReplicationSessions = true
	m.Volumes[o.Uid] = v
	k.created[id] = m.Daemon
	k.label(m, v, replica.NewLabel(o.Replication), blocks.Content{})

	k.w.TraceText(m, fmt.Sprintf("copy %d of volume %s (%s) is made", o.CopyId, o.Name, o.Uid))
	k.w.CountEvent("MirrorCreated")
	return k.Update(m, o)
}

// Update passes a desired state to an existing copy on a simulated machine. It returns the reason for a failure, or "".
func (k *keeper) Update(m *world.Machine, o *logv1.DesiredVolume) string {
	volume := m.Volumes[o.Uid]
	f := k.find(m, o.Uid)
	switch {
	case volume == nil || o.Replication == nil:
		return ""
	case f == nil && replica.CompareEpochs(replica.VersionOf(o), volume.Label().GetLastWriteEpoch()) < 0:
		return replica.ErrStaleDesiredState.Error()
	case f == nil && !o.Replication.Writer:
		return "the file is not a mirror"
	case f == nil:
		f = k.label(m, volume, volume.Label(), k.contentOf(volume.Data, volume.MiB))
	}

	if m.OpenedBy(o.Uid, "", false) == "" {
		volume.Format = o.Format
	}

	volume.Blocks.Sectors = k.sectors(volume.MiB)
	if !o.Replication.Writer { // a stream grows a mirror, even if a VM has it open
		volume.Blocks.Sectors = k.sectors(max(volume.MiB, o.SizeMib))
	}

	volume.Blocks.Update(o.Replication)
	if !volume.Blocks.Desired.Writer {
		f.failure = nil
	}
	return ""
}

// Applied stops serving a simulated machine's copies that its complete list of desired volumes omits. The fault
// CopyGone may remove one of the others.
func (k *keeper) Applied(m *world.Machine, desiredVolumes []*logv1.DesiredVolume) {
	for _, f := range k.files[m] {
		isRequested := slices.ContainsFunc(desiredVolumes, func(o *logv1.DesiredVolume) bool {
			return o.Uid == f.volume.UID && o.CopyId == f.volume.CopyID && o.Replication != nil
		})
		if !isRequested {
			f.volume.Blocks.StopDaemon()
		} else if f.mayVanish() {
			f.drawVanishing()
		}
	}
	k.Follow(m)
}

// drawVanishing lets the failpoint CopyGone destroy the file.
func (f *file) drawVanishing() {
	m := f.machine
	if _, gone := f.w.DrawFailpoint("CopyGone", m.Place(), f.w.Rates.CopyFails, 0, 0); !gone {
		return
	}

	Disk{f}.trace("is gone")
	delete(m.Volumes, f.volume.UID)
	world.Emit(f.w, world.VolumeVanished{UID: f.volume.UID})
	m.Daemon.ScheduleReconcile(chance.Uniform(f.rand, time.Millisecond, inventoryInterval))
}

// Follow adjusts the copies on a simulated machine to a change of its power, daemon or guests, and forgets
// the removed ones.
func (k *keeper) Follow(m *world.Machine) {
	if len(k.files[m]) == 0 {
		return
	}
	for _, f := range k.files[m] {
		f.follow()
	}
	k.files[m] = slices.DeleteFunc(k.files[m], (*file).isRemoved)
}

// End replaces the last copy of a volume by a file that guests open directly. It returns the reason for a failure, or "".
func (k *keeper) End(m *world.Machine, o *logv1.DesiredVolume) string {
	f := k.find(m, o.Uid)
	if f.guest() != nil {
		return "a guest still writes the volume through a session"
	}
	if err := f.fault(); err != nil {
		return err.Error()
	}

	last := f.volume
	k.w.TraceText(m, fmt.Sprintf("volume %s (%s) has one copy again", last.Name, last.UID))
	k.w.CountEvent("ReplicationEnded")
	world.Emit(k.w, Ending{Machine: m, Volume: last})

	// For the faults and the streams that still refer to the old value, the copy is removed.
	sole := *last
	sole.Blocks = nil
	sole.HasReplicationSessions = false
	m.Volumes[o.Uid] = &sole
	if last.HasReplicationSessions {
		m.WriteVolume(&sole, chance.Scramble(uint64(k.w.Now)))
	}

	last.Blocks.Ledger.Reset(o.Epoch)
	k.Follow(m)
	return ""
}

// AbandonWrites accepts the loss of all writes to a volume up to an epoch.
func (k *keeper) AbandonWrites(uid string, epoch *logv1.Incarnation) {
	if ledger := k.ledgers[uid]; ledger != nil {
		ledger.Reset(epoch)
	}
}

// Mount prepares the copy on a simulated machine for a VM that starts. It returns why the VM can't use the copy, or "".
func (k *keeper) Mount(m *world.Machine, dir *world.Dir, c *logv1.VolumeConfig) string {
	f := k.find(m, c.Volume.Uid)
	if f == nil {
		return ""
	}
	if err := f.fault(); err != nil {
		return err.Error()
	}
	if c.ReadOnly { // a reader needs no session
		return ""
	}
	if f.volume.Blocks.Desired == nil {
		return "the volume has copies, and can be written only through a session"
	}

	f.user = dir
	f.desiredAtStart = f.volume.Blocks.Desired
	return ""
}

// Restore gives a simulated copy the content of a snapshot.
func (k *keeper) Restore(m *world.Machine, v *world.Volume, data uint64) {
	world.Emit(k.w, Replaced{Machine: m, Volume: v})
	v.Blocks.Replace(k.contentOf(data, v.MiB))
}

// Describe adds the replication state and the errors of a simulated copy to its host's report. A fault may
// falsify them.
func (k *keeper) Describe(m *world.Machine, report *logv1.VolumeReport) {
	f := k.find(m, report.Uid)
	if f == nil {
		return
	}
	report.Label = replica.ForReport(f.volume.Blocks.Label)
	report.Replication = f.volume.Blocks.Report()

	switch fault, err := f.volume.Blocks.Fault(); {
	case err != nil:
		report.Fault = fault
		report.Error = err.Error()
	case f.failure != nil:
		report.Error = f.failure.Error()
	case f.volume.Blocks.Error != nil:
		report.Error = f.volume.Blocks.Error.Error()
	}

	if f.isLying {
		f.falsify(report)
	}
}

// IsWaiting flushes the replicated disks of a simulated guest, and reports whether one is not open or has not
// answered yet.
func (k *keeper) IsWaiting(g *world.Guest) (waits bool) {
	for _, f := range k.files[g.Machine] {
		if f.guest() != g {
			continue
		}

		session := f.volume.Blocks.Session
		isServed := session != nil && f.served == g
		if !isServed || !session.Drain() {
			waits = true // the other disks must still be flushed
		}
	}
	return waits
}

// HasReplicationSession reports whether a block server runs for a simulated guest, even one that is closing.
func (k *keeper) HasReplicationSession(g *world.Guest) bool {
	return slices.ContainsFunc(k.files[g.Machine], func(f *file) bool { return f.served == g && f.volume.Blocks.Session != nil })
}
