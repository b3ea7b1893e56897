// Package crashpoint lists the points at which a simulated daemon or shim can crash.
//
// A crash point kills a process just before or just after one of its external effects. So the effect
// is either missing, or done without the process having recorded it.
//
// A swarm enables a quarter of the points, or only rare ones. An enabled point crashes its process
// with probability 1/4. Rare points are enabled with probability 3/4, and crash with probability 1/2
// until their first crash. Such a crash is an ordinary failpoint: (CrashBeforeWrite n1 2s). An
// enumeration tries every point, one per run: see sim.CrashPoints.
package crashpoint

import (
	"math/rand/v2"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// Point is an effect, with the names of the crashes before and after it.
type Point struct{ Before, After string }

// Names returns the names of both crashes.
func (p Point) Names() []string { return []string{p.Before, p.After} }

func daemonPoint(effect string) Point {
	return Point{"CrashBefore" + effect, "CrashAfter" + effect}
}
func shimPoint(effect string) Point {
	return Point{"ShimCrashBefore" + effect, "ShimCrashAfter" + effect}
}

// The points of a daemon.
var (
	Write         = daemonPoint("Write")   // a batch goes to the disk
	Durable       = daemonPoint("Durable") // the disk has finished one
	Send          = daemonPoint("Send")
	Order         = daemonPoint("Order") // an action is passed to the adapter
	Reply         = daemonPoint("Reply")
	Extend        = daemonPoint("Extend") // the lease pages are written
	Volume        = daemonPoint("Keep")   // a volume is made, grown or removed
	SnapshotSaved = daemonPoint("Saved")  // a snapshot is committed to disk
	TemplateSaved = daemonPoint("Booted") // a template is saved

	// The points of adapter actions and of shim outputs.
	Action = map[vmm.Verb]Point{}
	Shim   = map[shim.OutputKind]Point{}

	// Names lists all crashes, in the order in which seeds draw them.
	Names                        []string
	Busy                         = map[string]bool{} // those that every tick passes
	Rare                         = map[string]bool{} // those that few runs pass
	BeforeHandover, FromHandover []string            // of a live migration: before the handover, and from then on
	// startPoints are passed by every start of a VM. Many are enabled for one crash only, or hardly any
	// start would succeed.
	startPoints = map[string]bool{}
)

func init() {
	add := func(p Point) Point {
		Names = append(Names, p.Before, p.After)
		return p
	}
	for _, p := range []Point{Write, Durable, Send, Order, Extend} {
		add(p)
		Busy[p.Before] = true
		Busy[p.After] = true
	}
	add(Reply)
	add(HandOver)
	Names = append(Names, InTakeOver)
	Rare[HandOver.Before] = true
	Rare[HandOver.After] = true
	Rare[InTakeOver] = true
	for _, v := range []vmm.Verb{vmm.Build, vmm.Start, vmm.Stop, vmm.Kill, vmm.Rebind, vmm.Remove, vmm.Receive, vmm.TakeOver, vmm.Unsend} {
		Action[v] = add(daemonPoint(v.String()))
	}
	Action[vmm.Send] = add(daemonPoint("SendGuest")) // "Send" is the point of messages
	for _, k := range []shim.OutputKind{shim.Lock, shim.Arm, shim.Fork, shim.Publish, shim.Signal, shim.Sweep, shim.Record, shim.Reply} {
		Shim[k] = add(shimPoint(upperFirst(string(k))))
	}
	for _, p := range []Point{
		Action[vmm.Stop], Action[vmm.Kill], Action[vmm.Rebind],
		Action[vmm.Receive], Action[vmm.TakeOver], Action[vmm.Send], Action[vmm.Unsend],
		Shim[shim.Signal], Shim[shim.Sweep], Shim[shim.Record], Shim[shim.Reply],
	} {
		Rare[p.Before] = true
		Rare[p.After] = true
	}
	add(Volume)
	Rare[Volume.Before] = true
	Rare[Volume.After] = true
	for _, p := range []Point{Action[vmm.Start], Shim[shim.Lock], Shim[shim.Arm], Shim[shim.Fork], Shim[shim.Publish]} {
		startPoints[p.Before] = true
		startPoints[p.After] = true
	}
	// New points go last, so that existing seeds keep their worlds.
	for _, v := range []vmm.Verb{vmm.Snapshot, vmm.KeepSnapshots} {
		Action[v] = add(daemonPoint(v.String()))
		Rare[Action[v].Before] = true
		Rare[Action[v].After] = true
	}
	add(SnapshotSaved)
	Rare[SnapshotSaved.Before] = true
	Rare[SnapshotSaved.After] = true
	add(TemplateSaved)
	Rare[TemplateSaved.Before] = true
	Rare[TemplateSaved.After] = true
	Action[vmm.Balloon] = add(daemonPoint(vmm.Balloon.String()))
	Rare[Action[vmm.Balloon].Before] = true
	Rare[Action[vmm.Balloon].After] = true
	for _, k := range []shim.OutputKind{shim.Freeze, shim.Thaw, shim.Announce} {
		Shim[k] = add(shimPoint(upperFirst(string(k))))
		Rare[Shim[k].Before] = true
		Rare[Shim[k].After] = true
	}
	for _, v := range []vmm.Verb{vmm.Receive, vmm.Send} {
		BeforeHandover = append(BeforeHandover, Action[v].Before, Action[v].After)
	}
	FromHandover = []string{HandOver.Before, HandOver.After, InTakeOver}
	for _, v := range []vmm.Verb{vmm.TakeOver, vmm.Unsend} {
		FromHandover = append(FromHandover, Action[v].Before, Action[v].After)
	}
}

func upperFirst(s string) string { return string(s[0]-'a'+'A') + s[1:] }

// Draw enables a quarter of all points. Some worlds get only rare points, so that they get far
// enough to reach them.
func Draw(r *rand.Rand) map[string]bool {
	open := map[string]bool{}
	rare := r.IntN(3) == 0
	for _, name := range Names {
		if n := r.IntN(4); (n == 0 && (!rare || Rare[name])) || (n < 3 && Rare[name]) {
			open[name] = true
		} else if n == 1 && !rare && startPoints[name] {
			open[name] = false // once
		}
	}
	return open
}

// HandOver is the crash point at which the adapter records a handover.
var HandOver = daemonPoint("HandOver")

// InTakeOver is the crash point between recording a takeover and resuming the guest.
const InTakeOver = "CrashInTakeOver"
