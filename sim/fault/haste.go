package fault

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Haste is a second operator, who sends three commands about one node at once, whatever its own operator is doing.
// Choice selects them. Some are outdated, and must be refused. The node takes VMs again after For.
type Haste struct {
	Node   world.Number
	Choice int
	For    time.Duration
}

func (Haste) draw(d drawer) Fault { return Haste{d.drawNode(), d.IntN(1000), d.drawDuration()} }

func (f Haste) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.IsMember || w.Newest.Nodes[m.ID] == nil {
		return false
	}
	name := m.NodeName
	uncordon := &logv1.CordonOp{Name: name}
	ops := []proto.Message{
		&logv1.CordonOp{Name: name, Cordoned: true}, uncordon, uncordon, // twice, because it ends both a cordon and a drain
		&logv1.DrainOp{Name: name}, &logv1.DrainOp{Name: name, Parallel: 3, StopLocal: true},
		&logv1.RemoveNodeOp{Name: name, NodeId: m.ID + 1<<50, Lost: true}, &logv1.ConfirmOffOp{Name: name, Epoch: 1 << 20},
	}
	for _, n := range []int{f.Choice, f.Choice / len(ops), f.Choice / len(ops) / len(ops)} {
		w.clients.Begin(client.NewOperation(ops[n%len(ops)]), nil)
	}
	w.undoAfter(f, f.For, func() {
		w.clients.Begin(client.NewOperation(uncordon), nil)
	})
	return true
}

// ambushGap is the least time between two ambushes, so that the cluster still makes progress.
const ambushGap = 8 * time.Second

// startAmbushes lets faults strike a host, or the leader, while the order of a request is on its way between them.
func (in *Injector) startAmbushes() {
	w := in.w
	r := in.w.Stream("ambushes")
	next := int64(0)
	world.Observe(w.World, func(e client.OperationEnded) {
		op := e.Operation
		m := w.ByID(op.VM.GetPlacement().GetNodeId())
		rate := in.schedule.Ambush
		if v := w.Newest.Volumes[subjectVolume(op)]; v != nil { // the writer, or a host with a copy
			m = w.ByID(v.NodeId)
			if len(v.Copies) > 0 && r.IntN(2) == 0 {
				m = w.ByID(chance.Pick(r, v.Copies...).NodeId)
			}
		}
		if op.Node != nil { // commands about nodes are rare
			m = w.ByID(op.Node.Id)
			rate = 5 * rate
		}
		if m == nil || op.Verb.IsRead() || w.Now < next || !chance.Occurs(r, rate) {
			return
		}
		next = w.Now + int64(ambushGap)
		node := chance.Pick(r, m, m, cmp.Or(w.Leader(), m)).Number()
		length := drawer{r, in.schedule, 0}.drawDuration()
		f := chance.Pick[Fault](r, Crash{node, length}, PowerLoss{node, length}, Isolate{node, length}, Reboot{node, length})
		w.ScheduleFault(chance.Exponential(r, 20*time.Millisecond, time.Second), func() { in.runStep(f) })
	})
}

// subjectVolume returns the name of the volume that an operation has changed, or "".
func subjectVolume(op *client.Operation) string {
	if kind, name := record.SubjectOf(op.Command); kind == logv1.Kind_KIND_VOLUME && op.Error == nil {
		return name
	}
	return ""
}
