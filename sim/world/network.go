package world

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

func (w *World) sendMessage(from *Machine, msg *core.Message) {
	to := w.byAddress[msg.Address]
	if to == nil { // the sender has no address for this node yet
		w.CountEvent("NoAddress")
		if msg.State != nil { // Raft sends nothing more to this node until the transport reports the failure
			w.push(queued{at: w.Now + int64(time.Second), kind: evSnapshotSent, m: from, owner: from.Daemon.PID, n: msg.To << 1})
		}
		return
	}
	if msg.State != nil {
		b := logv1.Encode(mutateSnapshot(from, snapshotOf(msg.State)))
		w.CountEvent("Snapshot")
		w.TraceText(from, fmt.Sprintf("sends a snapshot of %d bytes to %s", len(b), to.Name))
		msg.Envelope.Snapshot = b
	}
	if msg.Raft != nil {
		w.Net.RecordProposals(msg.Raft)
	}
	w.mutateMessage(from, to, msg)
	arrives := w.transmitPacket(from, to, newPacket(from.Sender, msg))
	if msg.State != nil {
		n := msg.To << 1
		if arrives {
			n |= 1
		}
		w.push(queued{
			at: w.Now + chance.Uniform(w.networkRand, 10*time.Millisecond, 3*time.Second), kind: evSnapshotSent,
			m: from, owner: from.Daemon.PID, n: n,
		})
	}
}

// transmitPacket applies the network's faults to a packet, and reports whether a delivery was
// scheduled.
func (w *World) transmitPacket(from, to *Machine, p *Packet) bool {
	r := w.networkRand
	mix := w.Rates
	l := Link{From: from.Index, To: to.Index}
	if w.Net.Cut[l] > 0 {
		Emit(w, PacketSent{from, to, p, w.Now, "cut off"})
		return false
	}
	way := Place{Number(from.Index), Number(to.Index)}
	if _, lost := w.DrawFailpoint("Drop", way, mix.Drop, 0, 0); lost {
		Emit(w, PacketSent{from, to, p, w.Now, "dropped"})
		return false
	}
	through := w.Now
	if pipe := w.Net.Throttled[from.Index]; pipe != nil {
		var room bool
		if through, room = pipe.Enqueue(w.Now, p.Size()); !room {
			Emit(w, PacketSent{from, to, p, w.Now, "dropped"})
			return false
		}
	}
	deliveries := 1
	if _, twice := w.DrawFailpoint("Duplicate", way, mix.Duplicate, 0, 0); twice {
		deliveries = 2
	}
	for range deliveries {
		at := through + chance.Uniform(r, mix.Latency/2, mix.Latency) + chance.Exponential(r, mix.Latency, 100*mix.Latency)
		if late, ok := w.DrawFailpoint("Late", way, mix.Late, 100*time.Millisecond, mix.Lateness); ok {
			at += int64(late)
		}
		at = max(at+int64(w.Net.Lag[to.Index]), w.Net.Clog[l])
		Emit(w, PacketSent{from, to, p, at, ""})
		w.push(queued{at: at, kind: evArrive, m: to, n: uint64(from.Index), ref: p})
		later := w.Net.EchoDelay(l, p)
		w.Net.LastArrival = max(w.Net.LastArrival, at+int64(later))
		if later > 0 {
			w.push(queued{at: at + int64(later), kind: evArrive, m: to, n: uint64(from.Index), ref: p})
		}
	}
	return true
}

// InjectMessage makes a message arrive at a machine now, whatever the faults of the network are.
func (w *World) InjectMessage(to *Machine, sender core.Sender, msg *core.Message) {
	w.push(queued{at: w.Now, kind: evArrive, m: to, n: uint64(to.Index), ref: newPacket(sender, msg)})
}

// deliverPacket hands a packet to its recipient's daemon, if that is reachable.
func (w *World) deliverPacket(to *Machine, from int, p *Packet) {
	w.trace.AddBytes(p.Encoded)
	w.trace.AddUint(p.Sum)
	if p.Msg != nil && checksumOf(p.Msg) != p.Sum {
		w.FailRun("a message arrives as it was sent", "from n%d to %s: a message of Raft was changed under way", from, to.Name)
	}
	if w.Net.IsCut(from, to.Index) || to.Daemon == nil || to.AsleepUntil > w.Now || (p.Key != "" && p.Key != to.Sender.Key) {
		Emit(w, PacketArrived{to, p, "nobody there"})
		return
	}
	Emit(w, PacketArrived{to, p, ""})
	w.runInline(queued{kind: evReceive, m: to, owner: to.Daemon.PID, ref: p})
}

func snapshotOf(s *cluster.State) *logv1.Snapshot { return s.Encode() }

// hangUp delivers PeerLost to the reachable peers of a crashed daemon.
func (w *World) hangUp(m *Machine) {
	for _, p := range mutateOrder(w.Machines) {
		if p == m || p.Daemon == nil || m.ID == 0 || w.Net.IsCut(m.Index, p.Index) {
			continue
		}
		after := chance.Uniform(w.networkRand, w.Rates.Latency/2, 2*w.Rates.Latency)
		w.push(queued{at: w.Now + after, kind: evPeerLost, m: p, owner: p.Daemon.PID, n: m.ID})
	}
}

func (w *World) receivePacket(m *Machine, p *Packet) {
	in := p.Input()
	in.Sender = p.Sender
	w.mutateArrival(in.Envelope)
	if in.Raft == nil {
		w.LogEvent(m, p.Encoded)
	}
	in.LoadSnapshot(m.Daemon.Node.Status)
	m.Daemon.stepNode(in)
}
