package fault

import (
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// A failpoint is drawn for each operation, so a retry nearly always succeeds, and hides what the code does after a
// failure. The faults in this file last, often until the world is healed.

// drawLongDuration returns how long a lasting fault lasts.
func (d drawer) drawLongDuration() time.Duration {
	return chance.Pick(d.Rand, untilHealed, 4*d.drawDuration())
}

// FreezerBroken makes each freeze or each thaw fail on a machine. Failpoint is FreezeFails or ThawFails.
// It is a kind of its own, so that the profiles with many suspensions can give it a weight.
type FreezerBroken Broken

func (FreezerBroken) draw(d drawer) Fault {
	return FreezerBroken{d.drawNode(), chance.Pick(d.Rand, "FreezeFails", "FreezeFails", "ThawFails"), d.drawLongDuration()}
}

func (f FreezerBroken) inject(w *target) bool { return w.keepFailing(f, Broken(f)) }

// Broken makes a failpoint affect each operation of a machine.
type Broken struct {
	Node      world.Number
	Failpoint string
	For       time.Duration
}

// retriedFailpoints are the failures of operations that Blixard repeats, or replaces by another one.
var retriedFailpoints = []string{
	"KillFails", "RemoveFails", "ForkFails", "BuildFails", "PauseFails", "ReplyLost", "BootHangs", "PortBusy",
	"VolumeFull", "SnapshotFails", "RestoreFails", "LoadFails", "SwitchFails", "StreamBreaks", "BlocksBreak", "AgentLosesRequest",
}

func (Broken) draw(d drawer) Fault {
	return Broken{d.drawNode(), chance.Pick(d.Rand, retriedFailpoints...), d.drawLongDuration()}
}

func (f Broken) inject(w *target) bool { return w.keepFailing(f, f) }

// keepFailing injects what, under the name of f.
func (w *target) keepFailing(f Fault, what Broken) bool {
	m := w.MachineAt(what.Node)
	if m == nil {
		return false
	}
	w.undoAfter(f, what.For, w.KeepFailing(what.Failpoint, m.Place()))
	return true
}

// BadLink delays and loses the packets from and to a machine, including the streams of its copies: see world.BadLink.
type BadLink struct {
	Node        world.Number
	Latency     time.Duration
	LossPercent int
	For         time.Duration
}

func (BadLink) draw(d drawer) Fault {
	latency := chance.Pick(d.Rand, 20*time.Millisecond, 50*time.Millisecond, 50*time.Millisecond, 200*time.Millisecond)
	return BadLink{d.drawNode(), latency, chance.Pick(d.Rand, 0, 2, 10, 30), d.drawLongDuration()}
}

func (f BadLink) inject(w *target) bool {
	_, isBad := w.Net.Bad[int(f.Node)]
	if isBad || w.MachineAt(f.Node) == nil {
		return false
	}
	w.Net.Bad[int(f.Node)] = world.BadLink{Latency: f.Latency, LossPercent: f.LossPercent}
	w.undoAfter(f, f.For, func() { delete(w.Net.Bad, int(f.Node)) })
	return true
}
