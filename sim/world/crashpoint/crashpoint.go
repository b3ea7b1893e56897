// Package crashpoint lists the points at which a simulated daemon or shim can crash.
//
// A crash point kills a process just before or just after one of its external effects. So the effect
// is either missing, or done without the process having recorded it.
//
// Half of a swarm's seeds enable a quarter of the points, or only rare ones. An enabled point crashes its
// process with probability 1/4, but a [Busy] one is disabled for a while after a crash. Rare points are
// enabled with probability 3/4, and crash with probability 1/2 until their first crash. Such a crash is an
// ordinary failpoint: (CrashBeforeWrite n1 2s). An enumeration tries every point that a story passes, one
// per run: see sim.CrashPoints.
package crashpoint

import (
	"math/rand/v2"
	"slices"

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
	Dispatch      = daemonPoint("Action") // an action is passed to the adapter
	Reply         = daemonPoint("Reply")
	Extend        = daemonPoint("Extend")                        // the lease pages are written
	Storage       = Point{"CrashInStorage", "CrashAfterStorage"} // a call of the store changes files; the first crash is at any step of it
	SnapshotSaved = daemonPoint("Saved")                         // a snapshot is committed to disk
	TemplateSaved = daemonPoint("Booted")                        // a template is saved

	// The points of adapter actions and of shim outputs.
	Action = map[vmm.Verb]Point{}
	Shim   = map[shim.OutputKind]Point{}

	// Names lists all crashes, in the order in which seeds draw them.
	Names                        []string
	Busy                         = map[string]bool{} // those that every tick or every start passes
	Rare                         = map[string]bool{} // those that few runs pass
	BeforeHandover, FromHandover []string            // of a live migration: before the handover, and from then on
	// startPoints are passed by every start of a VM. Many are enabled for one crash only, or hardly any
	// start would succeed.
	startPoints = map[string]bool{}
)

func init() {
	listPoints()
	classifyPoints()
}

// listPoints fills Names, Action and Shim. New points go last, so that existing seeds keep their worlds.
func listPoints() {
	add(Write, Durable, Send, Dispatch, Extend, Reply, HandOver)
	Names = append(Names, InTakeOver)
	addActions(vmm.Build, vmm.Start, vmm.Stop, vmm.Kill, vmm.Rebind, vmm.Remove, vmm.Receive, vmm.TakeOver, vmm.CancelMigration)

	Action[vmm.Send] = daemonPoint("SendGuest") // "Send" is the point of messages
	add(Action[vmm.Send])

	addShimOutputs(shim.Lock, shim.Arm, shim.Fork, shim.Publish, shim.Signal, shim.Sweep, shim.Record, shim.Reply)
	add(Storage)
	addActions(vmm.Snapshot, vmm.KeepSnapshots)
	add(SnapshotSaved, TemplateSaved)
	addActions(vmm.Balloon)
	addShimOutputs(shim.Freeze, shim.Thaw, shim.Announce)
	addActions(vmm.Switch)
}

// classifyPoints sorts the listed points by when, and how often, a run passes them.
func classifyPoints() {
	include(Busy, Write, Durable, Send, Dispatch, Extend, Storage)
	include(startPoints, Action[vmm.Start], Shim[shim.Lock], Shim[shim.Arm], Shim[shim.Fork], Shim[shim.Publish])

	include(Rare, Storage, SnapshotSaved, TemplateSaved)
	include(Rare, Action[vmm.Stop], Action[vmm.Kill], Action[vmm.Rebind], Action[vmm.Balloon], Action[vmm.Switch])
	include(Rare, Action[vmm.Snapshot], Action[vmm.KeepSnapshots])
	include(Rare, Shim[shim.Signal], Shim[shim.Sweep], Shim[shim.Record], Shim[shim.Reply])
	include(Rare, Shim[shim.Freeze], Shim[shim.Thaw], Shim[shim.Announce])

	// All points of a live migration are rare.
	BeforeHandover = slices.Concat(Action[vmm.Receive].Names(), Action[vmm.Send].Names())
	FromHandover = slices.Concat(HandOver.Names(), []string{InTakeOver}, Action[vmm.TakeOver].Names(), Action[vmm.CancelMigration].Names())
	for _, name := range slices.Concat(BeforeHandover, FromHandover) {
		Rare[name] = true
	}
}

func add(points ...Point) {
	for _, p := range points {
		Names = append(Names, p.Before, p.After)
	}
}

func addActions(verbs ...vmm.Verb) {
	for _, verb := range verbs {
		Action[verb] = daemonPoint(verb.String())
		add(Action[verb])
	}
}

func addShimOutputs(kinds ...shim.OutputKind) {
	for _, kind := range kinds {
		Shim[kind] = shimPoint(upperFirst(string(kind)))
		add(Shim[kind])
	}
}

// include puts both crashes of each point into a set.
func include(set map[string]bool, points ...Point) {
	for _, p := range points {
		set[p.Before] = true
		set[p.After] = true
	}
}

func upperFirst(s string) string { return string(s[0]-'a'+'A') + s[1:] }

// Draw enables a quarter of all points. Some worlds get only rare points, so that they get far
// enough to reach them. The result has the enabled crashes, with false for those that occur only once.
func Draw(r *rand.Rand) map[string]bool {
	mayRepeat := map[string]bool{}
	onlyRare := r.IntN(3) == 0
	for _, name := range Names {
		quarter := r.IntN(4)
		switch {
		case Rare[name] && quarter < 3:
			mayRepeat[name] = true
		case onlyRare:
			continue
		case quarter == 0:
			mayRepeat[name] = true
		case quarter == 1 && startPoints[name]:
			mayRepeat[name] = false
		}
	}
	return mayRepeat
}

// HandOver is the crash point at which the adapter records a handover.
var HandOver = daemonPoint("HandOver")

// InTakeOver is the crash point between recording a takeover and resuming the guest.
const InTakeOver = "CrashInTakeOver"
