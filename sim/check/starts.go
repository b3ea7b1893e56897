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

func (ck *startsChecker) onDaemonStart(daemon *world.Daemon, number uint64) {
	machine := daemon.Machine
	ck.before[number] = machine.Disk.Starts[:len(machine.Disk.Starts)-1]
	delete(ck.mustWait, machine)

	state := daemon.Node.State()
	if state == nil || state.Node(machine.ID) == nil {
		return
	}
	hasMoved := state.Node(machine.ID).Address != machine.Address()
	ck.mustWait[machine] = hasMoved && !state.HasOnly(machine.ID) && !machine.ConfirmedMove
}

func (ck *startsChecker) onEntry(w *env, latest *newest.State) {
	for _, id := range latest.ChangedNodes {
		list := ck.recorded[id]
		var last recordedStart
		if len(list) > 0 {
			last = list[len(list)-1]
		}
		number := latest.Nodes[id].GetStart()
		if number == 0 || number == last.number {
			continue
		}

		w.checks["starts"]++
		if len(list) > 0 && !slices.Contains(ck.before[number], last.number) {
			w.FailRun(oneDisk, "index %d records a start of node %d from a disk that lacks the start of index %d",
				latest.Index, id, last.index)
		}
		ck.recorded[id] = append(list, recordedStart{latest.Index, number})
		ck.checkRecorded(w, id)
	}
}

func (ck *startsChecker) onStep(w *env, daemon *world.Daemon, out *core.Output) {
	machine := daemon.Machine
	if !machine.Server {
		return
	}

	if ck.mustWait[machine] && w.Newest.Nodes[machine.ID].GetAddress() == machine.Address() {
		ck.mustWait[machine] = false
	}
	if ck.mustWait[machine] {
		checkWaits(w, machine, out.Messages)
	}

	mayHaveClone := w.ServersMoved && (machine.IsServerClone || machine.Busy) // only during CloneServer, for speed
	if out.Write == nil || !mayHaveClone {
		return
	}
	for _, op := range out.Write.Ops {
		if op.Table == core.Log && !op.Range {
			ck.checkStored(w, machine, op.Value)
		}
	}
}

// checkWaits checks that a moved server takes no part in Raft. It may only send answers that acknowledge no entry.
func checkWaits(w *env, m *world.Machine, messages []core.Message) {
	for i := range messages {
		msg := messages[i].Raft
		acknowledgesNothing := msg.GetType() == raftpb.MsgAppResp && msg.GetIndex() == 0
		if msg != nil && !acknowledgesNothing {
			w.FailRun(waitsForMove, "%s sends %v from %s, which is not recorded", m.Name, msg.GetType(), m.Address())
		}
	}
}

// checkStored fails if a disk stores the entry by which another clone replaces it.
func (ck *startsChecker) checkStored(w *env, machine *world.Machine, encoded []byte) {
	entry := &raftpb.Entry{}
	if err := proto.Unmarshal(encoded, entry); err != nil || entry.GetType() != raftpb.EntryNormal {
		return
	}
	decision, _, _ := core.DecodeEntry(entry)

	if op := decision.GetCommand().GetSetAddress(); op.GetNodeId() == machine.ID && !slices.Contains(machine.Disk.Starts, op.Start) {
		ck.storedByOther[recordedStart{entry.GetIndex(), op.Start}] = machine.Name
		ck.checkRecorded(w, machine.ID)
	}
}

func (ck *startsChecker) checkRecorded(w *env, id uint64) {
	for _, r := range ck.recorded[id] {
		if name := ck.storedByOther[r]; name != "" {
			w.FailRun(oneDisk, "%s has stored entry %d, which replaces it by another clone", name, r.index)
		}
	}
}

func (ck *startsChecker) onRefusal(w *env, machine *world.Machine, d *logv1.ServerList) {
	switch {
	case d.GetStart() == world.ForgedTerm:
		w.FailRun(notForged, "a traitor has stopped %s", machine.Name)
	case !machine.IsOutdated():
		w.FailRun(keepsServer, "%s is refused, and has made the recorded start", machine.Name)
	case machine.IsServerClone:
		w.CountEvent("CloneRefused")
	default:
		w.CountEvent("OriginalRefused")
	}
}
