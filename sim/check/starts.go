package check

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// startsChecker checks that only one clone of a server's disk counts. The checker has its own history
// of each disk (Disk.starts), from which no number is dropped.
type startsChecker struct {
	before   map[uint64][]uint64        // by start number: the earlier starts of its disk
	recorded map[uint64][]recordedStart // by node, oldest first
	// storedByOther has the entries that another clone of their server has stored, with its name.
	storedByOther map[recordedStart]string
	// mustWait has the machines whose daemons wait for their address to be recorded.
	mustWait map[*world.Machine]bool
}

type recordedStart struct{ index, number uint64 }

const (
	oneDisk      = "one clone of a server counts"
	waitsForMove = "a moved server waits for the others"
	keepsServer  = "only an outdated clone is refused"
)

func (ck *startsChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		ck.before = map[uint64][]uint64{}
		ck.recorded = map[uint64][]recordedStart{}
		ck.storedByOther = map[recordedStart]string{}
		ck.mustWait = map[*world.Machine]bool{}
	})
	w.onEntry(ck.onEntry)
	on(w, func(e world.DaemonStarted) { ck.onDaemonStart(e.Daemon, e.Number) })
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon, &e.Output) })
	on(w, func(e world.ServerRefused) { ck.onRefusal(w, e.Machine, e.Directory) })
}

func (ck *startsChecker) onDaemonStart(d *world.Daemon, number uint64) {
	m := d.Machine
	ck.before[number] = m.Disk.Starts[:len(m.Disk.Starts)-1]
	delete(ck.mustWait, m)
	if state := d.Node.State(); state != nil && state.Node(m.ID) != nil {
		ck.mustWait[m] = state.Node(m.ID).Address != m.Address() && !state.HasOnly(m.ID) && !m.ConfirmedMove
	}
}

func (ck *startsChecker) onEntry(w *env, n *newest.State) {
	for _, id := range n.ChangedNodes {
		list := ck.recorded[id]
		number := n.Nodes[id].GetStart()
		if number == 0 || len(list) > 0 && list[len(list)-1].number == number {
			continue
		}
		w.checks["starts"]++
		if len(list) > 0 && !slices.Contains(ck.before[number], list[len(list)-1].number) {
			w.FailRun(oneDisk, "index %d records a start of node %d from a disk that lacks the start of index %d", n.Index, id, list[len(list)-1].index)
		}
		ck.recorded[id] = append(list, recordedStart{n.Index, number})
		ck.checkRecorded(w, id)
	}
}

func (ck *startsChecker) onStep(w *env, d *world.Daemon, out *core.Output) {
	m := d.Machine
	if !m.Server {
		return
	}
	if ck.mustWait[m] && w.Newest.Nodes[m.ID].GetAddress() == m.Address() {
		ck.mustWait[m] = false
	}
	for i := range out.Messages {
		r := out.Messages[i].Raft
		acknowledges := r.GetType() == raftpb.MsgAppResp
		if ck.mustWait[m] && r != nil && (!acknowledges || r.GetIndex() > 0) {
			w.FailRun(waitsForMove, "%s sends %v from %s, which is not recorded", m.Name, r.GetType(), m.Address())
		}
	}
	if out.Write == nil {
		return
	}
	for _, op := range out.Write.Ops {
		if op.Table == core.Log && !op.Range && w.ServersMoved && (m.IsServerClone || m.Busy) { // only during CloneServer, for speed
			ck.checkStored(w, m, op.Value)
		}
	}
}

// checkStored fails if a disk stores the entry by which another clone replaces it.
func (ck *startsChecker) checkStored(w *env, m *world.Machine, entry []byte) {
	e := &raftpb.Entry{}
	cmd := &logv1.Command{}
	if proto.Unmarshal(entry, e) != nil || e.GetType() != raftpb.EntryNormal || logv1.Decode(e.Data, cmd) != nil {
		return
	}
	if op := cmd.GetSetAddress(); op.GetNodeId() == m.ID && !slices.Contains(m.Disk.Starts, op.Start) {
		ck.storedByOther[recordedStart{e.GetIndex(), op.Start}] = m.Name
		ck.checkRecorded(w, m.ID)
	}
}

func (ck *startsChecker) checkRecorded(w *env, id uint64) {
	for _, r := range ck.recorded[id] {
		if name := ck.storedByOther[r]; name != "" {
			w.FailRun(oneDisk, "%s has stored entry %d, which replaces it by another clone", name, r.index)
		}
	}
}

func (ck *startsChecker) onRefusal(w *env, m *world.Machine, d *logv1.Directory) {
	switch {
	case d.GetStart() == world.ForgedTerm:
		w.FailRun(notForged, "a traitor has stopped %s", m.Name)
	case !m.IsOutdated():
		w.FailRun(keepsServer, "%s is refused, and has made the recorded start", m.Name)
	case m.IsServerClone:
		w.CountEvent("CloneRefused")
	default:
		w.CountEvent("OriginalRefused")
	}
}
