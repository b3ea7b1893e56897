package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// A crash point kills a process just before or just after one of its external effects. So the effect
// is either missing, or done without the process having recorded it.
//
// A swarm enables a quarter of the points, or only rare ones. An enabled point crashes its process
// with probability 1/4. Rare points are enabled with probability 3/4, and crash with probability 1/2
// until their first crash. Such a crash is an ordinary mishap: (CrashBeforeWrite n1 2s). An
// enumeration tries every point, one per run: see enumerate.go.

// point is an effect, with the names of the crashes before and after it.
type point struct{ before, after string }

func (p point) bothNames() []string { return []string{p.before, p.after} }

func daemonPoint(effect string) point { return point{"CrashBefore" + effect, "CrashAfter" + effect} }
func shimPoint(effect string) point {
	return point{"ShimCrashBefore" + effect, "ShimCrashAfter" + effect}
}

var (
	pointWrite   = daemonPoint("Write")   // a batch goes to the disk
	pointDurable = daemonPoint("Durable") // the disk has finished one
	pointSend    = daemonPoint("Send")
	pointOrder   = daemonPoint("Order") // an action is passed to the adapter
	pointReply   = daemonPoint("Reply")
	pointExtend  = daemonPoint("Extend")  // the lease pages are written
	pointKeep    = daemonPoint("Keep")    // a volume is made, grown or removed
	pointSaved   = daemonPoint("Saved")   // a snapshot is committed to disk
	pointBrought = daemonPoint("Brought") // an uploaded snapshot is committed to disk
	pointBooted  = daemonPoint("Booted")  // a boot is saved
	pointAdded   = daemonPoint("Added")   // the server marks an uploaded snapshot as ready

	// The points of adapter actions and of shim outputs.
	actPoints  = map[vmm.Verb]point{}
	shimPoints = map[shim.OutputKind]point{}

	crashNames              []string
	busyPoints              = map[string]bool{} // those that every tick passes
	rarePoints              = map[string]bool{} // those that few runs pass
	leavePoints, landPoints []string            // of a live migration: before the handover, and from then on
	// startPoints are passed by every start of a VM. Many are enabled for one crash only, or hardly any
	// start would succeed.
	startPoints = map[string]bool{}
)

func init() {
	add := func(p point) point {
		crashNames = append(crashNames, p.before, p.after)
		return p
	}
	for _, p := range []point{pointWrite, pointDurable, pointSend, pointOrder, pointExtend} {
		add(p)
		busyPoints[p.before], busyPoints[p.after] = true, true
	}
	add(pointReply)
	add(pointHandOver)
	crashNames = append(crashNames, pointTakenOver)
	rarePoints[pointHandOver.before], rarePoints[pointHandOver.after], rarePoints[pointTakenOver] = true, true, true
	for _, v := range []vmm.Verb{vmm.Build, vmm.Start, vmm.Stop, vmm.Kill, vmm.Rebind, vmm.Remove, vmm.Receive, vmm.TakeOver, vmm.Unsend} {
		actPoints[v] = add(daemonPoint(v.String()))
	}
	actPoints[vmm.Send] = add(daemonPoint("SendGuest")) // "Send" is the point of messages
	for _, k := range []shim.OutputKind{shim.Lock, shim.Arm, shim.Fork, shim.Publish, shim.Signal, shim.Sweep, shim.Record, shim.Reply} {
		shimPoints[k] = add(shimPoint(upperFirst(string(k))))
	}
	for _, p := range []point{
		actPoints[vmm.Stop], actPoints[vmm.Kill], actPoints[vmm.Rebind],
		actPoints[vmm.Receive], actPoints[vmm.TakeOver], actPoints[vmm.Send], actPoints[vmm.Unsend],
		shimPoints[shim.Signal], shimPoints[shim.Sweep], shimPoints[shim.Record], shimPoints[shim.Reply],
	} {
		rarePoints[p.before], rarePoints[p.after] = true, true
	}
	add(pointKeep)
	rarePoints[pointKeep.before], rarePoints[pointKeep.after] = true, true
	for _, p := range []point{actPoints[vmm.Start], shimPoints[shim.Lock], shimPoints[shim.Arm], shimPoints[shim.Fork], shimPoints[shim.Publish]} {
		startPoints[p.before], startPoints[p.after] = true, true
	}
	// New points go last, so that existing seeds keep their worlds.
	for _, v := range []vmm.Verb{vmm.Snapshot, vmm.KeepSnapshots} {
		actPoints[v] = add(daemonPoint(v.String()))
		rarePoints[actPoints[v].before], rarePoints[actPoints[v].after] = true, true
	}
	add(pointSaved)
	rarePoints[pointSaved.before], rarePoints[pointSaved.after] = true, true
	for _, p := range []point{pointBrought, pointAdded, pointBooted} {
		add(p)
		rarePoints[p.before], rarePoints[p.after] = true, true
	}
	actPoints[vmm.Balloon] = add(daemonPoint(vmm.Balloon.String()))
	rarePoints[actPoints[vmm.Balloon].before], rarePoints[actPoints[vmm.Balloon].after] = true, true
	for _, v := range []vmm.Verb{vmm.Receive, vmm.Send} {
		leavePoints = append(leavePoints, actPoints[v].before, actPoints[v].after)
	}
	landPoints = []string{pointHandOver.before, pointHandOver.after, pointTakenOver}
	for _, v := range []vmm.Verb{vmm.TakeOver, vmm.Unsend} {
		landPoints = append(landPoints, actPoints[v].before, actPoints[v].after)
	}
	mishapNames = append(mishapNames, crashNames...)
	if names := slices.Sorted(slices.Values(crashNames)); len(slices.Compact(names)) != len(crashNames) {
		panic("sim: two crash points have one name")
	}
}

func upperFirst(s string) string { return string(s[0]-'a'+'A') + s[1:] }

// crashesAt may kill the daemon at a crash point, and reports whether it did.
func (m *Machine) crashesAt(name string) bool {
	if name == "" || m.daemon == nil {
		return false
	}
	after, ok := m.drawCrash(name)
	if ok {
		m.w.traceText(m, name)
		m.stopDaemon(true)
		m.restartDaemon(int64(after))
	}
	return ok
}

// crashesAt may kill the shim at a crash point, and reports whether it did.
func (s *shimProc) crashesAt(name string) bool {
	if name == "" || s.dir.shim != s {
		return false
	}
	_, ok := s.m.drawCrash(name)
	if ok {
		s.m.w.traceText(s.m, name)
		s.kill()
	}
	return ok
}

// drawCrash decides whether a process crashes at a point, and returns the delay of its restart.
func (m *Machine) drawCrash(name string) (time.Duration, bool) {
	w := m.w
	if w.phase != safety {
		return 0, false
	}
	Emit(w, CrashPointPassed{m, name})
	after, ok := w.drawMishap(name, m.asPlace(), m.crashChance(name), 100*time.Millisecond, 5*time.Second)
	if ok && busyPoints[name] {
		m.noCrashUntil = w.now + expDelay(w.luck, w.mix.CrashGap, 10*w.mix.CrashGap)
	}
	return after, ok
}

// crashChance returns the probability of a crash at a point. Busy points are disabled for a while
// after a crash, so that the node makes progress.
func (m *Machine) crashChance(name string) float64 {
	w := m.w
	open, drawn := w.mix.Points[name]
	switch {
	case !drawn, !open && w.counts[name] > 0:
		return 0
	case rarePoints[name] && w.counts[name] == 0:
		return 0.5 // with more, few runs would reach the next point
	case !busyPoints[name]:
		return 0.25
	case m.noCrashUntil == 0:
		m.noCrashUntil = w.now + expDelay(w.luck, w.mix.CrashGap, 10*w.mix.CrashGap)
		return 0
	case w.now < m.noCrashUntil:
		return 0
	}
	return 0.25
}

// drawPoints enables a quarter of all points. Some worlds get only rare points, so that they get far
// enough to reach them.
func drawPoints(r *rand.Rand) map[string]bool {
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
