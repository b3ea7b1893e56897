package drill

import (
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
)

// Recovery is the drill for worlds with copies in which a writer is lost after its mirrors.
const Recovery = "recovery"

const recoversVolume = "a recovery continues with the chosen copy"

// drillRecovery lets all mirrors of a disk fall out of sync, switches its writer off, and recovers it from one of them.
// The writer then returns. The checker "replicas" judges what happens to the files.
func drillRecovery(w *env, r *rand.Rand) {
	volume := w.createMirroredDisk()
	if volume == nil {
		return
	}
	current := func() *logv1.ClusterVolume { return w.Newest.Volumes[volume.Name] }

	slow := slices.DeleteFunc(mirrors.Disks(w.World), func(d mirrors.Disk) bool {
		return d.Volume().UID != volume.Uid || d.Machine().ID == volume.NodeId
	})
	for _, mirror := range slow {
		mirror.SetDelay(2 * mirrorTimeout)
	}
	w.RunUntil(30*time.Second, func() bool { return countInSyncMirrors(current()) == 0 })
	for _, mirror := range slow {
		mirror.SetDelay(0)
	}
	if w.IsOver() || countInSyncMirrors(current()) > 0 { // the guest has written nothing
		return
	}

	writer := w.ByID(volume.NodeId)
	writer.PowerOff()
	limit := electionLimit + w.failoverTime(writer)
	w.expect(failsOver, limit, writer.Name+" is off, and not suspect", func() bool { return w.Newest.Nodes[writer.ID].Host.Suspect })

	// A catch-up may have begun in the last moment. The checker "refusals" judges the answer.
	chosen := chance.Pick(r, slow...).Machine()
	op := w.clients.Do(client.NewOperation(&logv1.RecoverVolumeOp{Name: volume.Name, From: chosen.NodeName}))
	if op.Error == nil && !op.Unknown {
		w.checkers.Count("drills")
		w.clients.Do(client.NewOperation(&logv1.ConfirmOffOp{Name: writer.NodeName, Epoch: w.Newest.Nodes[writer.ID].Host.Epoch}))
		w.expect(recoversVolume, limit+scrubLimit, volume.Name+" is not on "+chosen.Name, func() bool { return current().GetNodeId() == chosen.ID })
	}

	writer.PowerOn()
	w.RunFor(restartLimit)
	w.checkers.AwaitConvergence(recoversVolume, "the return of "+writer.Name)
}

// createMirroredDisk returns the disk of a new VM with up to three copies, whose host the quorum can spare, or nil.
func (w *env) createMirroredDisk() *logv1.ClusterVolume {
	const name = "ha-stranded"
	image := &blixardv1.BootImage{
		Kernel: client.File(client.FileName(0)),
		Disks:  []*blixardv1.Disk{{Name: "data", SizeBytes: 64 * blixardv1.MiB}},
	}
	spec := &blixardv1.VMSpec{
		Source:      &blixardv1.VMSpec_Boot{Boot: image},
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_QEMU,
		MemoryBytes: 256 * blixardv1.MiB,
		Copies:      uint32(min(3, len(w.memberHosts()))),
	}

	var op proto.Message = &logv1.CreateVMOp{Name: name, Spec: spec}
	for range 2 {
		w.clients.Do(client.NewOperation(op))
		w.checkers.AwaitConvergence(recoversVolume, "a request for "+name)
		_, host := w.Running(name)
		if w.IsOver() || host == nil {
			return nil
		}

		volume := w.Newest.VolumesOf(w.Newest.VMs[name])[0]
		if countInSyncMirrors(volume) > 0 && w.hasQuorumWithout([]*world.Machine{host}) {
			return volume
		}
		op = &logv1.MigrateVMOp{Name: name, Offline: true}
	}
	return nil
}

func countInSyncMirrors(volume *logv1.ClusterVolume) (count int) {
	for _, c := range volume.GetCopies() {
		if c.GetMirror().IsInSync() {
			count++
		}
	}
	return count
}
