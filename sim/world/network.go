package world

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/trace"
)

func (w *World) sendMessage(from *Machine, msg *core.Message) {
	to := w.byAddress[msg.Address]
	if to == nil { // the sender has no address for this node yet
		w.CountEvent("NoAddress")
		if msg.State != nil {
			from.reportSnapshotSent(int64(time.Second), core.SnapshotSent{To: msg.To, OK: false})
		}
		return
	}

	if msg.State != nil {
		snapshot := logv1.Encode(mutateSnapshot(snapshotOf(msg.State)))
		w.CountEvent("Snapshot")
		w.TraceText(from, fmt.Sprintf("sends a snapshot of %d bytes to %s", len(snapshot), to.Name))
		msg.Envelope.Snapshot = snapshot
	}
	if msg.Raft != nil {
		w.Net.RecordProposals(msg.Raft)
	}
	w.mutateMessage(from, to, msg)

	arrives := w.transmitPacket(from, to, newPacket(from.Sender, msg))
	if msg.State != nil {
		after := chance.Uniform(w.networkRand, 10*time.Millisecond, 3*time.Second)
		from.reportSnapshotSent(after, core.SnapshotSent{To: msg.To, OK: arrives})
	}
}

// reportSnapshotSent passes the result of a snapshot to its sender after a delay. Until then, Raft sends
// nothing more to that node.
func (m *Machine) reportSnapshotSent(after int64, result core.SnapshotSent) {
	packed := result.To << 1 // dispatchEvent unpacks it
	if result.OK {
		packed |= 1
	}
	m.w.push(queued{at: m.w.Now + after, kind: evSnapshotSent, m: m, owner: m.Daemon.PID, n: packed})
}

// transmitPacket applies the network's faults to a packet, and reports whether a delivery was
// scheduled.
func (w *World) transmitPacket(from, to *Machine, p *Packet) bool {
	p.sentAt = w.Now
	if w.Net.IsCut(from.Index, to.Index) {
		Emit(w, PacketSent{from, to, p, w.Now, "cut off"})
		return false
	}

	way := Place{Number(from.Index), Number(to.Index)}
	_, isDropped := w.DrawFailpoint("Drop", way, w.Rates.Drop, 0, 0)
	if isDropped || w.Net.Bad[from.Index].DrawLoss(w.networkRand) || w.Net.Bad[to.Index].DrawLoss(w.networkRand) {
		Emit(w, PacketSent{from, to, p, w.Now, "dropped"})
		return false
	}

	sentAt := w.Now
	if pipe := w.Net.Throttled[from.Index]; pipe != nil {
		at, hasRoom := pipe.Enqueue(w.Now, p.Size())
		if !hasRoom {
			Emit(w, PacketSent{from, to, p, w.Now, "dropped"})
			return false
		}
		sentAt = at
	}

	deliveries := 1
	if _, twice := w.DrawFailpoint("Duplicate", way, w.Rates.Duplicate, 0, 0); twice {
		deliveries = 2
	}
	for range deliveries {
		w.scheduleArrival(from, to, p, sentAt+w.drawLatency(way))
	}
	return true
}

// drawLatency returns how many nanoseconds one packet travels.
func (w *World) drawLatency(way Place) int64 {
	usual := w.Rates.Latency
	latency := chance.Uniform(w.networkRand, usual/2, usual)
	latency += chance.Exponential(w.networkRand, usual, 100*usual)
	latency += w.Net.Bad[int(way.From)].DrawDelay(w.networkRand)
	latency += w.Net.Bad[int(way.To)].DrawDelay(w.networkRand)
	if extra, isLate := w.DrawFailpoint("Late", way, w.Rates.Late, 100*time.Millisecond, w.Rates.Lateness); isLate {
		latency += int64(extra)
	}
	return latency
}

// scheduleArrival schedules one delivery of a packet, and its echo. A lag or a clog makes it later than due.
func (w *World) scheduleArrival(from, to *Machine, p *Packet, due int64) {
	link := Link{From: from.Index, To: to.Index}
	at := max(due+int64(w.Net.Lag[to.Index]), w.Net.Clog[link])
	Emit(w, PacketSent{from, to, p, at, ""})
	arrival := queued{at: at, kind: evArrive, m: to, n: uint64(from.Index), ref: p}
	w.push(arrival)

	if delay := w.Net.EchoDelay(link, p); delay > 0 {
		arrival.at += int64(delay)
		w.push(arrival)
	}
	w.Net.LastArrival = max(w.Net.LastArrival, arrival.at)
	if p.Msg != nil && p.Msg.Raft.GetType() == raftpb.MsgHeartbeat {
		from.LastHeartbeatArrival = max(from.LastHeartbeatArrival, arrival.at)
	}
}

// InjectMessage makes a message arrive at a machine now, whatever the faults of the network are.
func (w *World) InjectMessage(to *Machine, sender core.Sender, msg *core.Message) {
	p := newPacket(sender, msg)
	p.sentAt = w.Now
	w.push(queued{at: w.Now, kind: evArrive, m: to, n: uint64(to.Index), ref: p})
}

// deliverPacket hands a packet to its recipient's daemon, if that is reachable.
func (w *World) deliverPacket(to *Machine, from int, p *Packet) {
	w.trace.AddBytes(p.Encoded)
	w.trace.AddUint(p.Sum)
	if p.Msg != nil && checksumOf(p.Msg) != p.Sum {
		w.FailRun("a message arrives as it was sent", "from n%d to %s: a message of Raft was changed under way", from, to.Name)
	}

	isListening := to.Daemon != nil && to.AsleepUntil <= w.Now
	isForOtherKey := p.Key != "" && p.Key != to.Sender.Key
	if w.Net.IsCut(from, to.Index) || !isListening || isForOtherKey {
		Emit(w, PacketArrived{to, p, "nobody there"})
		return
	}

	Emit(w, PacketArrived{to, p, ""})
	w.runInline(queued{kind: evReceive, m: to, owner: to.Daemon.PID, ref: p})
}

func snapshotOf(s *cluster.State) *logv1.Snapshot { return s.Encode() }

// hangUp delivers PeerLost to the reachable peers of a crashed daemon.
func (w *World) hangUp(m *Machine) {
	for _, other := range mutateOrder(w.Machines) {
		isPeer := other != m && other.Daemon != nil
		if !isPeer || m.ID == 0 || w.Net.IsCut(m.Index, other.Index) {
			continue
		}

		after := chance.Uniform(w.networkRand, w.Rates.Latency/2, 2*w.Rates.Latency)
		w.push(queued{at: w.Now + after, kind: evPeerLost, m: other, owner: other.Daemon.PID, n: m.ID})
	}
}

func (w *World) receivePacket(m *Machine, p *Packet) {
	in := p.Input()
	in.Sender = p.Sender
	w.mutateArrival(in.Envelope)
	w.omitAssignment(m, in.Envelope.GetGrant())
	if in.Raft == nil {
		w.logReceipt(m, p)
	}

	in.LoadSnapshot(m.Daemon.Node.Status)
	m.Daemon.stepNode(in)
}

// logReceipt adds the line for a message, and marks a duplicate or a late one.
func (w *World) logReceipt(m *Machine, p *Packet) {
	isLate := w.Now-p.sentAt >= int64(time.Second)
	if isLate || p.isReceived {
		w.LogEvent(m, trace.Delayed{Encoded: p.Encoded, SentAt: p.sentAt, IsDuplicate: p.isReceived})
	} else {
		w.LogEvent(m, p.Encoded)
	}
	p.isReceived = true
}
