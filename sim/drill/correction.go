package drill

import (
	"math/rand/v2"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Correction names the drill for faulty builds.
const Correction = "correction"

const (
	hostIsCorrected = "a wrong assignment is corrected and reported"

	// comparisonIntervalMs is how often a host gets all its assignments.
	comparisonIntervalMs = 300_000
)

// drillCorrection stops a VM, while the deltas for its host lack that VM. The next comparison of all assignments must
// bring the request to the host, and an event must name the VM.
func drillCorrection(w *env, r *rand.Rand) {
	_, vms := w.runningVMs()
	vms = slices.DeleteFunc(vms, func(vm *logv1.VM) bool { return vm.Placement.NodeId == w.Leader().ID })
	if len(vms) == 0 {
		return
	}
	vm := chance.Pick(r, vms...)

	isReported := false
	world.Observe(w.World, func(e world.EntryApplied) {
		for _, change := range e.Changes {
			if event, ok := change.Record.(*logv1.Event); ok && vocab.TypeOf(event) == vocab.EventHostCorrected {
				isReported = true // the checker decisions compares its host and VM
			}
		}
	})

	wasOmitted := false
	world.Observe(w.World, func(world.AssignmentOmitted) { wasOmitted = true })

	w.OmitFromDeltas(vm.Uid)
	defer w.OmitFromDeltas("")
	stop := w.clients.Do(&client.Operation{Verb: client.Stop, Name: vm.Name})
	if stop.VM == nil {
		w.FailRun(hostIsCorrected, "the stop of %s has failed: %v", vm.Name, stop.Error)
		return
	}
	isConfirmed := func() bool { return w.statusOf(vm.Name).GetAssignmentRevision() >= stop.VM.GetAssignmentRevision() }

	// A comparison that was just due may overtake the delta, and then nothing differs.
	w.RunFor(roundTrips)
	if !wasOmitted && isConfirmed() {
		return
	}

	// A list answers a heartbeat, and each other host may take its turn first.
	renewals := time.Duration(len(w.Machines)) * w.realDuration(w.Newest.Meta.Settings.RenewMs)
	w.expect(hostIsCorrected, w.realDuration(comparisonIntervalMs)+renewals, "the host has not confirmed the stop of "+vm.Name, isConfirmed)
	w.expect(hostIsCorrected, roundTrips, "no event reports the correction of "+vm.Name, func() bool { return isReported })
	w.CountEvent("HostCorrected")

	w.OmitFromDeltas("")
	w.checkers.AwaitConvergence(hostIsCorrected, "the correction of "+vm.Name)
}
