package world

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/sim/chance"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// A crash point kills a process just before or just after one of its external effects. So the effect
// is either missing, or done without the process having recorded it.
//
// A swarm enables a quarter of the points, or only rare ones. An enabled point crashes its process
// with probability 1/4. Rare points are enabled with probability 3/4, and crash with probability 1/2
// until their first crash. Such a crash is an ordinary failpoint: (CrashBeforeWrite n1 2s). An
// enumeration tries every point, one per run: see enumerate.go.

// CrashPoint is an effect, with the names of the crashes before and after it.
type CrashPoint struct{ Before, After string }

func (p CrashPoint) BothNames() []string { return []string{p.Before, p.After} }

func daemonPoint(effect string) CrashPoint {
	return CrashPoint{"CrashBefore" + effect, "CrashAfter" + effect}
}
func shimPoint(effect string) CrashPoint {
	return CrashPoint{"ShimCrashBefore" + effect, "ShimCrashAfter" + effect}
}

var (
	pointWrite         = daemonPoint("Write")   // a batch goes to the disk
	pointDurable       = daemonPoint("Durable") // the disk has finished one
	pointSend          = daemonPoint("Send")
	pointOrder         = daemonPoint("Order") // an action is passed to the adapter
	pointReply         = daemonPoint("Reply")
	PointExtend        = daemonPoint("Extend")  // the lease pages are written
	pointVolume        = daemonPoint("Keep")    // a volume is made, grown or removed
	PointSnapshotSaved = daemonPoint("Saved")   // a snapshot is committed to disk
	PointUploaded      = daemonPoint("Brought") // an uploaded snapshot is committed to disk
	PointBootSaved     = daemonPoint("Booted")  // a boot is saved
	PointSnapshotAdded = daemonPoint("Added")   // the server marks an uploaded snapshot as ready

	// The points of adapter actions and of shim outputs.
	ActionPoints = map[vmm.Verb]CrashPoint{}
	ShimPoints   = map[shim.OutputKind]CrashPoint{}

	crashNames                               []string
	busyPoints                               = map[string]bool{} // those that every tick passes
	rarePoints                               = map[string]bool{} // those that few runs pass
	PointsBeforeHandover, PointsFromHandover []string            // of a live migration: before the handover, and from then on
	// startPoints are passed by every start of a VM. Many are enabled for one crash only, or hardly any
	// start would succeed.
	startPoints = map[string]bool{}
)

func init() {
	add := func(p CrashPoint) CrashPoint {
		crashNames = append(crashNames, p.Before, p.After)
		return p
	}
	for _, p := range []CrashPoint{pointWrite, pointDurable, pointSend, pointOrder, PointExtend} {
		add(p)
		busyPoints[p.Before], busyPoints[p.After] = true, true
	}
	add(pointReply)
	add(pointHandOver)
	crashNames = append(crashNames, pointTakenOver)
	rarePoints[pointHandOver.Before], rarePoints[pointHandOver.After], rarePoints[pointTakenOver] = true, true, true
	for _, v := range []vmm.Verb{vmm.Build, vmm.Start, vmm.Stop, vmm.Kill, vmm.Rebind, vmm.Remove, vmm.Receive, vmm.TakeOver, vmm.Unsend} {
		ActionPoints[v] = add(daemonPoint(v.String()))
	}
	ActionPoints[vmm.Send] = add(daemonPoint("SendGuest")) // "Send" is the point of messages
	for _, k := range []shim.OutputKind{shim.Lock, shim.Arm, shim.Fork, shim.Publish, shim.Signal, shim.Sweep, shim.Record, shim.Reply} {
		ShimPoints[k] = add(shimPoint(upperFirst(string(k))))
	}
	for _, p := range []CrashPoint{
		ActionPoints[vmm.Stop], ActionPoints[vmm.Kill], ActionPoints[vmm.Rebind],
		ActionPoints[vmm.Receive], ActionPoints[vmm.TakeOver], ActionPoints[vmm.Send], ActionPoints[vmm.Unsend],
		ShimPoints[shim.Signal], ShimPoints[shim.Sweep], ShimPoints[shim.Record], ShimPoints[shim.Reply],
	} {
		rarePoints[p.Before], rarePoints[p.After] = true, true
	}
	add(pointVolume)
	rarePoints[pointVolume.Before], rarePoints[pointVolume.After] = true, true
	for _, p := range []CrashPoint{ActionPoints[vmm.Start], ShimPoints[shim.Lock], ShimPoints[shim.Arm], ShimPoints[shim.Fork], ShimPoints[shim.Publish]} {
		startPoints[p.Before], startPoints[p.After] = true, true
	}
	// New points go last, so that existing seeds keep their worlds.
	for _, v := range []vmm.Verb{vmm.Snapshot, vmm.KeepSnapshots} {
		ActionPoints[v] = add(daemonPoint(v.String()))
		rarePoints[ActionPoints[v].Before], rarePoints[ActionPoints[v].After] = true, true
	}
	add(PointSnapshotSaved)
	rarePoints[PointSnapshotSaved.Before], rarePoints[PointSnapshotSaved.After] = true, true
	for _, p := range []CrashPoint{PointUploaded, PointSnapshotAdded, PointBootSaved} {
		add(p)
		rarePoints[p.Before], rarePoints[p.After] = true, true
	}
	ActionPoints[vmm.Balloon] = add(daemonPoint(vmm.Balloon.String()))
	rarePoints[ActionPoints[vmm.Balloon].Before], rarePoints[ActionPoints[vmm.Balloon].After] = true, true
	for _, v := range []vmm.Verb{vmm.Receive, vmm.Send} {
		PointsBeforeHandover = append(PointsBeforeHandover, ActionPoints[v].Before, ActionPoints[v].After)
	}
	PointsFromHandover = []string{pointHandOver.Before, pointHandOver.After, pointTakenOver}
	for _, v := range []vmm.Verb{vmm.TakeOver, vmm.Unsend} {
		PointsFromHandover = append(PointsFromHandover, ActionPoints[v].Before, ActionPoints[v].After)
	}
	FailpointNames = append(FailpointNames, crashNames...)
	if names := slices.Sorted(slices.Values(crashNames)); len(slices.Compact(names)) != len(crashNames) {
		panic("sim: two crash points have one name")
	}
}

func upperFirst(s string) string { return string(s[0]-'a'+'A') + s[1:] }

// crashesAt may kill the daemon at a crash point, and reports whether it did.
func (m *Machine) crashesAt(name string) bool {
	if name == "" || m.Daemon == nil {
		return false
	}
	after, ok := m.drawCrash(name)
	if ok {
		m.w.TraceText(m, name)
		m.StopDaemon(true)
		m.RestartDaemon(int64(after))
	}
	return ok
}

// crashesAt may kill the shim at a crash point, and reports whether it did.
func (s *Shim) crashesAt(name string) bool {
	if name == "" || s.Dir.Shim != s {
		return false
	}
	_, ok := s.Machine.drawCrash(name)
	if ok {
		s.Machine.w.TraceText(s.Machine, name)
		s.Kill()
	}
	return ok
}

// drawCrash decides whether a process crashes at a point, and returns the delay of its restart.
func (m *Machine) drawCrash(name string) (time.Duration, bool) {
	w := m.w
	if w.Phase != Safety {
		return 0, false
	}
	Emit(w, CrashPointPassed{m, name})
	after, ok := w.DrawFailpoint(name, m.Place(), m.crashChance(name), 100*time.Millisecond, 5*time.Second)
	if ok && busyPoints[name] {
		m.noCrashUntil = w.Now + chance.Exponential(w.failpointRand, w.Rates.CrashGap, 10*w.Rates.CrashGap)
	}
	return after, ok
}

// crashChance returns the probability of a crash at a point. Busy points are disabled for a while
// after a crash, so that the node makes progress.
func (m *Machine) crashChance(name string) float64 {
	w := m.w
	open, drawn := w.Rates.Points[name]
	switch {
	case !drawn, !open && w.Counts[name] > 0:
		return 0
	case rarePoints[name] && w.Counts[name] == 0:
		return 0.5 // with more, few runs would reach the next point
	case !busyPoints[name]:
		return 0.25
	case m.noCrashUntil == 0:
		m.noCrashUntil = w.Now + chance.Exponential(w.failpointRand, w.Rates.CrashGap, 10*w.Rates.CrashGap)
		return 0
	case w.Now < m.noCrashUntil:
		return 0
	}
	return 0.25
}

// DrawPoints enables a quarter of all points. Some worlds get only rare points, so that they get far
// enough to reach them.
func DrawPoints(r *rand.Rand) map[string]bool {
	open := map[string]bool{}
	rare := r.IntN(3) == 0
	for _, name := range crashNames {
		if n := r.IntN(4); n == 0 && (!rare || rarePoints[name]) || n < 3 && rarePoints[name] {
			open[name] = true
		} else if n == 1 && !rare && startPoints[name] {
			open[name] = false // once
		}
	}
	return open
}
