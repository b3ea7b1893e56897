package drill

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
)

// The drills for worlds with world.Hardware.HasColdSectors.
const (
	Rot      = "rot"
	BadBlock = "badblock"
	Laggard  = "laggard"
)

const (
	repairsCopy   = "a rotten copy is found and repaired"
	healsBlock    = "an unreadable block comes from another copy"
	boundsStall   = "a slow mirror stalls a guest for 4 s at most"
	mirrorTimeout = 4 * time.Second
	// scrubLimit is the time for a few verifications, and for the restart of a VM.
	scrubLimit = 2 * time.Minute
)

// copiedDisk is a volume whose guest runs, with the files of its writer and of an in-sync mirror.
type copiedDisk struct {
	name           string
	vm             *logv1.VM
	guest          *world.Guest
	writer, mirror mirrors.Disk
}

// chooseCopiedDisk returns a volume of a running VM whose copies are equal in their cold sectors, or false.
func (w *env) chooseCopiedDisk(r *rand.Rand) (copiedDisk, bool) {
	var disks []copiedDisk
	guests, vms := w.runningVMs()
	for i, vm := range vms {
		for _, hold := range vm.Volumes {
			d := copiedDisk{name: hold.Volume, vm: vm, guest: guests[i]}
			if w.findFiles(&d) {
				disks = append(disks, d)
			}
		}
	}

	if len(disks) == 0 {
		return copiedDisk{}, false
	}
	w.checkers.Count("drills")
	w.CountEvent("DrillCopiedDisk")
	return chance.Pick(r, disks...), true
}

// findFiles sets the files of d, and reports whether it suits a drill.
func (w *env) findFiles(d *copiedDisk) bool {
	volume := w.Newest.Volumes[d.name]
	isSteady := func(c *logv1.VolumeCopy) bool { return c.GetMirror().IsInSync() && len(c.GetMirror().Differences) == 0 }
	if len(volume.Copies) != 1 || !isSteady(volume.Copies[0]) {
		return false
	}

	for _, file := range mirrors.Disks(w.World) {
		if file.Volume().UID != volume.Uid {
			continue
		}
		switch file.Machine().ID {
		case volume.NodeId:
			d.writer = file
		case volume.Copies[0].NodeId:
			d.mirror = file
		}
	}
	if !d.writer.Exists() || !d.mirror.Exists() {
		return false
	}

	session := d.writer.Volume().Blocks.Session
	return session != nil && session.Guest != nil && slices.Equal(coldValues(d.writer), coldValues(d.mirror))
}

func coldValues(d mirrors.Disk) []uint32 {
	content := d.Volume().Blocks.Content()
	return content[:world.ColdSectors]
}

// mirrorOf returns the record of the only mirror of a volume, or nil.
func (w *env) mirrorOf(d copiedDisk) *logv1.Mirror {
	if list := w.Newest.Volumes[d.name].GetCopies(); len(list) == 1 {
		return list[0].GetMirror()
	}
	return nil
}

func (w *env) mustDo(promise string, request proto.Message) {
	op := w.clients.Do(client.NewOperation(request))
	if op.Error != nil || op.Unknown {
		w.FailRun(promise, "%v: %v", op, op.Error)
	}
}

// verify runs 'volume verify', and waits for its result.
func (w *env) verify(promise string, d copiedDisk) {
	isIdle := func() bool { return w.mirrorOf(d).IsInSync() && w.mirrorOf(d).Verification == nil }
	w.expect(promise, scrubLimit, "the mirror of "+d.name+" is out of sync, or is still being verified", isIdle)
	w.mustDo(promise, &logv1.VerifyVolumeOp{Name: d.name})
	w.expect(promise, scrubLimit, "the verification of "+d.name+" has not ended", isIdle)
}

// drillRot changes a cold sector of one copy, and kills the writer's block server. The good copy must keep its value.
// A verification must then report the difference, and a repair must bring the good value to both copies.
func drillRot(w *env, r *rand.Rand) {
	disk, ok := w.chooseCopiedDisk(r)
	if !ok {
		return
	}

	good := disk.writer
	rotten := disk.mirror
	if r.IntN(2) == 0 {
		good, rotten = rotten, good
	}
	want := coldValues(good)

	rotten.Rot(r.IntN(world.ColdSectors))
	disk.writer.Volume().Blocks.Session.Kill()
	w.RunFor(10 * time.Second)
	w.checkers.AwaitConvergence(repairsCopy, "the crash of a block server")
	if !slices.Equal(coldValues(good), want) {
		w.FailRun(repairsCopy, "after a crash, the good copy of %s has %x, and it had %x", disk.name, coldValues(good), want)
	}

	w.verify(repairsCopy, disk)
	if len(w.mirrorOf(disk).GetDifferences()) == 0 {
		w.FailRun(repairsCopy, "the verification of %s has found no difference", disk.name)
	}

	w.mustDo(repairsCopy, &logv1.RepairVolumeOp{Name: disk.name, From: good.Machine().NodeName})
	w.expect(repairsCopy, scrubLimit, "the repair of "+disk.name+" has not ended", func() bool {
		return len(w.mirrorOf(disk).GetDifferences()) == 0 && w.Newest.Volumes[disk.name].Replication.RepairFrom == 0
	})
	if !slices.Equal(coldValues(good), want) || !slices.Equal(coldValues(rotten), want) {
		w.FailRun(repairsCopy, "after the repair, the copies of %s have %x and %x, want %x", disk.name, coldValues(good), coldValues(rotten), want)
	}
	w.checkers.AwaitConvergence(repairsCopy, "a repair")
}

// drillBadBlock makes a cold sector of one copy unreadable. A verification must replace it, while the guest continues.
func drillBadBlock(w *env, r *rand.Rand) {
	disk, ok := w.chooseCopiedDisk(r)
	if !ok {
		return
	}

	broken := chance.Pick(r, disk.writer, disk.mirror)
	sector := r.IntN(world.ColdSectors)
	want := coldValues(broken)

	broken.BreakSector(sector)
	w.verify(healsBlock, disk)
	if broken.Volume().Blocks.IsUnreadable(sector) || !slices.Equal(coldValues(broken), want) {
		w.FailRun(healsBlock, "after a verification, %s has not restored sector %d of %s", broken.Machine().Name, sector, disk.name)
	}
	w.expectNoKill([]*world.Guest{disk.guest}, roundTrips, "a bad block")
}

// drillLaggard makes a mirror slow or hostile for a minute. No request of the guest may wait much longer than 4 s.
// Afterwards the volume must have all its copies again.
func drillLaggard(w *env, r *rand.Rand) {
	disk, ok := w.chooseCopiedDisk(r)
	if !ok {
		return
	}

	delay := chance.Pick(r, 100*time.Millisecond, 400*time.Millisecond, time.Second, fault.HostileDelay)
	isHostile := r.IntN(2) == 0
	disk.mirror.SetDelay(delay)
	disk.mirror.SetHostile(isHostile)

	session := disk.writer.Volume().Blocks.Session
	end := w.Now + int64(time.Minute)
	for w.Now < end && !w.IsOver() {
		if stall := session.Stall(); stall > mirrorTimeout+roundTrips {
			what := fmt.Sprintf("the mirror takes %v for each message (hostile: %t)", delay, isHostile)
			w.FailRun(boundsStall, "%s has waited %v for volume %s; %s", disk.guest.Instance, stall, disk.name, what)
		}
		w.RunFor(w.Config.Tick)
	}
	w.expectNoKill([]*world.Guest{disk.guest}, 0, "a slow mirror")

	disk.mirror.SetDelay(0)
	disk.mirror.SetHostile(false)
	w.checkers.AwaitConvergence(boundsStall, "the end of a slow mirror")
}
