// Package mirrors runs the block servers of package blocks for the store of a simulated host. The store decides which
// of them should run (supervisor.go), and shares the files of each copy with them (bridge.go).
//
// The receiver of a mirror, and a session without a guest, end with the daemon. The session of a guest survives it,
// and is frozen with its guest.
// Beside the faults of package blocks, a block server may be killed (SessionKilled), and a file that no VM has
// open may be destroyed (CopyGone). [Disk] has the ways in which a file can misbehave.
package mirrors

import (
	"fmt"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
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
	w           *world.World
	files       map[*world.Machine][]*file
	ledgers     map[string]*blocks.Ledger      // by uid
	supervisors map[*world.Machine]*supervisor // of the last daemon
}

// Attach gives the hosts of a new world the means to keep copies.
func Attach(w *world.World) {
	w.Replicator = &keeper{
		w:           w,
		files:       map[*world.Machine][]*file{},
		supervisors: map[*world.Machine]*supervisor{},
		ledgers:     map[string]*blocks.Ledger{},
	}
}

func (k *keeper) find(m *world.Machine, uid string) *file {
	if i := slices.IndexFunc(k.files[m], func(f *file) bool { return f.volume == m.Volumes[uid] }); i >= 0 {
		return k.files[m][i]
	}
	return nil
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

// DrawLosses lets the failpoint CopyGone destroy the wanted copies of a simulated machine.
func (k *keeper) DrawLosses(m *world.Machine) {
	for _, f := range slices.Clone(k.files[m]) {
		if f.want().desired == nil || !f.mayVanish() {
			continue
		}
		if _, gone := k.w.DrawFailpoint("CopyGone", m.Place(), k.w.Rates.CopyFails, 0, 0); gone {
			Disk{f}.trace("is gone")
			m.DestroyVolume(f.volume.UID)
			world.Emit(k.w, world.VolumeVanished{UID: f.volume.UID})
		}
	}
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

// AbandonWrites accepts the loss of all writes to a volume up to an epoch.
func (k *keeper) AbandonWrites(uid string, epoch *logv1.Incarnation) {
	if ledger := k.ledgers[uid]; ledger != nil {
		ledger.Reset(epoch)
	}
}

// IsWaiting flushes the replicated disks of a simulated guest, and reports whether one is not open or has not
// answered yet.
func (k *keeper) IsWaiting(g *world.Guest) (waits bool) {
	for _, f := range k.files[g.Machine] {
		if guest, _ := f.guest(); guest != g {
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
