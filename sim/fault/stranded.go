package fault

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
)

// Stranded slows all mirrors of a volume down until they are out of sync, and then cuts the power of its writer.
// A user recovers the volume from the mirror From. Both numbers are indexes, modulo the number of candidates.
type Stranded struct {
	Volume, From int
	For          time.Duration
}

func (Stranded) draw(d drawer) Fault {
	return Stranded{d.drawFile(), d.IntN(2), d.drawBetween(20*time.Second, time.Minute)}
}

func (f Stranded) inject(w *target) bool {
	volumes := w.bestMirroredVolumes()
	if len(volumes) == 0 {
		return false
	}

	volume := volumes[f.Volume%len(volumes)]
	for _, disk := range mirrors.Disks(w.World) {
		if disk.Volume().UID == volume.Uid && disk.Machine().ID != volume.NodeId {
			disk.SetDelay(HostileDelay)
			w.undoAfter(f, situationWait, func() { disk.SetDelay(0) })
		}
	}

	from := w.Newest.Nodes[volume.Copies[f.From%len(volume.Copies)].NodeId].GetName()
	w.pollUntil(0, w.Now+int64(situationWait), func() bool {
		if countInSyncMirrors(w.Newest.Volumes[volume.Name]) > 0 {
			return false
		}
		if writer := w.ByID(volume.NodeId); writer != nil && (PowerLoss{writer.Number(), f.For}).inject(w) {
			w.recoverWhenSuspect(volume, from, f.For)
		}
		return true
	})
	return true
}

// bestMirroredVolumes returns those with the most in-sync mirrors, among the volumes in use whose writers the quorum can spare.
func (w *target) bestMirroredVolumes() (best []*logv1.ClusterVolume) {
	most := 1
	for _, volume := range world.SortedValues(w.Newest.Volumes) {
		count := countInSyncMirrors(volume)
		writer := w.ByID(volume.NodeId)
		if count < most || writer == nil || !w.mayLose(writer) || w.sessionOf(volume) == nil {
			continue
		}

		if count > most {
			most = count
			best = nil
		}
		best = append(best, volume)
	}
	return best
}

func countInSyncMirrors(volume *logv1.ClusterVolume) (count int) {
	for _, c := range volume.GetCopies() {
		if c.Mirror.GetInSync() {
			count++
		}
	}
	return count
}

func (w *target) recoverWhenSuspect(volume *logv1.ClusterVolume, from string, within time.Duration) {
	w.pollUntil(0, w.Now+int64(within), func() bool {
		isSuspect := w.Newest.Nodes[volume.NodeId].GetHost().GetSuspect()
		if isSuspect {
			w.clients.Begin(client.NewOperation(&logv1.RecoverVolumeOp{Name: volume.Name, From: from}), func(*client.Operation) {})
		}
		return isSuspect
	})
}
