package fault

import (
	"math/rand/v2"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// ambushGap is the least time between two ambushes, so that the cluster still makes progress.
const ambushGap = 8 * time.Second

// startAmbushes lets faults strike a host, or the leader, while the order of a request is on its way between them.
func (in *Injector) startAmbushes() {
	w := in.w
	r := w.Stream("ambushes")
	var notBefore int64

	world.Observe(w.World, func(e client.OperationEnded) {
		op := e.Operation
		host := w.affectedHost(r, op)
		if host == nil || op.Verb.IsRead() || w.Now < notBefore {
			return
		}

		rate := in.schedule.Ambush
		if op.Node != nil { // commands about nodes are rare
			rate *= 5
		}
		if chance.Occurs(r, rate) {
			notBefore = w.Now + int64(ambushGap)
			in.ambush(r, host)
		}
	})
}

// affectedHost returns a machine that an operation concerns, or nil.
func (w *target) affectedHost(r *rand.Rand, op *client.Operation) *world.Machine {
	id := op.VM.GetPlacement().GetNodeId()
	if volume := w.Newest.Volumes[subjectVolume(op)]; volume != nil { // the writer, or a host with a copy
		id = volume.NodeId
		if len(volume.Copies) > 0 && r.IntN(2) == 0 {
			id = chance.Pick(r, volume.Copies...).NodeId
		}
	}
	if op.Node != nil {
		id = op.Node.Id
	}
	return w.ByID(id)
}

// ambush schedules a fault of a host or, in a third of the cases, of the leader.
func (in *Injector) ambush(r *rand.Rand, host *world.Machine) {
	leader := in.w.Leader()
	if leader == nil {
		leader = host
	}
	node := chance.Pick(r, host, host, leader).Number()

	length := drawer{Rand: r, schedule: in.schedule}.drawDuration()
	f := chance.Pick[Fault](r, Crash{node, length}, PowerLoss{node, length}, Isolate{node, length}, Reboot{node, length})
	delay := chance.Exponential(r, 20*time.Millisecond, time.Second)
	in.w.ScheduleFault(delay, func() { in.runStep(f) })
}

// subjectVolume returns the name of the volume that an operation has changed, or "".
func subjectVolume(op *client.Operation) string {
	if kind, name := record.SubjectOf(op.Command); kind == logv1.Kind_KIND_VOLUME && op.Error == nil {
		return name
	}
	return ""
}
