package sim

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeStarts checks that only one copy of a server's disk counts. The checker has its own history
// of each disk (Disk.starts), from which no number is dropped.
type judgeStarts struct {
	before   map[uint64][]uint64        // by start number: the earlier starts of its disk
	recorded map[uint64][]recordedStart // by node, oldest first
	// storedByOther has the entries that another copy of their server has stored, with its name.
	storedByOther map[recordedStart]string
	// mustWait has the machines whose daemons wait for their address to be recorded.
	mustWait map[*Machine]bool
}

type recordedStart struct{ index, number uint64 }

const (
	oneDisk      = "one copy of a server counts"
	waitsForMove = "a moved server waits for the others"
	keepsServer  = "only an outdated copy is refused"
)

func (j *judgeStarts) subscribe(w *env) {
	eachGeneration(w, func() {
		j.before, j.recorded = map[uint64][]uint64{}, map[uint64][]recordedStart{}
		j.storedByOther, j.mustWait = map[recordedStart]string{}, map[*Machine]bool{}
	})
	onEntry(w, j.onEntry)
	on(w, func(e DaemonStarted) { j.onDaemonStart(e.Daemon, e.Number) })
	on(w, func(e NodeStepped) { j.onStep(w, e.Daemon, &e.Output) })
	on(w, func(e ServerRefused) { j.onRefusal(w, e.Machine, e.Directory) })
}

func (j *judgeStarts) onDaemonStart(d *Daemon, number uint64) {
	m := d.m
	j.before[number] = m.disk.starts[:len(m.disk.starts)-1]
	delete(j.mustWait, m)
	if state := d.node.State(); state != nil && state.Node(m.id) != nil {
		j.mustWait[m] = state.Node(m.id).Address != m.address() && !state.HasOnly(m.id) && !m.confirmedMove
	}
}

func (j *judgeStarts) onEntry(w *env, n *newest) {
	for _, id := range n.changedNodes {
		list, number := j.recorded[id], n.nodes[id].GetStart()
		if number == 0 || len(list) > 0 && list[len(list)-1].number == number {
			continue
		}
		w.checks["starts"]++
		if len(list) > 0 && !slices.Contains(j.before[number], list[len(list)-1].number) {
			w.failRun(oneDisk, "index %d records a start of node %d from a disk that lacks the start of index %d", n.index, id, list[len(list)-1].index)
		}
		j.recorded[id] = append(list, recordedStart{n.index, number})
		j.checkRecorded(w, id)
	}
}

func (j *judgeStarts) onStep(w *env, d *Daemon, out *core.Output) {
	m := d.m
	if !m.Server {
		return
	}
	if j.mustWait[m] && w.newest.nodes[m.id].GetAddress() == m.address() {
		j.mustWait[m] = false
	}
	for i := range out.Messages {
		r := out.Messages[i].Raft
		acknowledges := r.GetType() == raftpb.MsgAppResp
		if j.mustWait[m] && r != nil && (!acknowledges || r.GetIndex() > 0) {
			w.failRun(waitsForMove, "%s sends %v from %s, which is not recorded", m.Name, r.GetType(), m.address())
		}
	}
	if out.Write == nil {
		return
	}
	for _, op := range out.Write.Ops {
		if op.Table == core.Log && !op.Range && w.serversMoved && (m.isServerCopy || m.busy) { // only during CopyServer, for speed
			j.checkStored(w, m, op.Value)
		}
	}
}

// checkStored fails if a disk stores the entry by which another copy replaces it.
func (j *judgeStarts) checkStored(w *env, m *Machine, entry []byte) {
	e, cmd := &raftpb.Entry{}, &logv1.Command{}
	if proto.Unmarshal(entry, e) != nil || e.GetType() != raftpb.EntryNormal || proto.Unmarshal(e.Data, cmd) != nil {
		return
	}
	if op := cmd.GetSetAddress(); op.GetNodeId() == m.id && !slices.Contains(m.disk.starts, op.Start) {
		j.storedByOther[recordedStart{e.GetIndex(), op.Start}] = m.Name
		j.checkRecorded(w, m.id)
	}
}

func (j *judgeStarts) checkRecorded(w *env, id uint64) {
	for _, r := range j.recorded[id] {
		if name := j.storedByOther[r]; name != "" {
			w.failRun(oneDisk, "%s has stored entry %d, which replaces it by another copy", name, r.index)
		}
	}
}

func (j *judgeStarts) onRefusal(w *env, m *Machine, d *logv1.Directory) {
	switch {
	case d.GetStart() == forgedTerm:
		w.failRun(notForged, "a traitor has stopped %s", m.Name)
	case !m.isOutdated():
		w.failRun(keepsServer, "%s is refused, and has made the recorded start", m.Name)
	case m.isServerCopy:
		w.countEvent("CopyRefused")
	default:
		w.countEvent("OriginalRefused")
	}
}
