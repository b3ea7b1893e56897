package fault

import (
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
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
		&logv1.CordonOp{Name: name, Cordoned: true},
		uncordon, uncordon, // twice, because it ends both a cordon and a drain
		&logv1.DrainOp{Name: name},
		&logv1.DrainOp{Name: name, Parallel: 3, StopLocal: true},
		&logv1.RemoveNodeOp{Name: name, NodeId: m.ID + 1<<50, Lost: true}, // the wrong id
		&logv1.ConfirmOffOp{Name: name, Epoch: 1 << 20},                   // the wrong epoch
	}

	// Each digit of Choice, in base len(ops), selects one command.
	digits := f.Choice
	for range 3 {
		w.clients.Begin(client.NewOperation(ops[digits%len(ops)]), nil)
		digits /= len(ops)
	}

	w.undoAfter(f, f.For, func() {
		w.clients.Begin(client.NewOperation(uncordon), nil)
	})
	return true
}
