package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/shim"
)

func (r *rig) suspendGuest() { r.report.Suspension.Since = uint64(r.now) }

func (r *rig) continueGuest() {
	length := uint64(r.now) - r.report.Suspension.Since
	r.report.Suspension = shim.Suspension{Count: 1, Last: length, Longest: length, Total: length}
}

func TestSuspendedGuestIsNotProbedAndItsLastProbeIsIgnored(t *testing.T) {
	r := probedRig(t)
	r.suspendGuest()
	r.wantActions()
	r.finishAction(Probe, "no answer")
	r.wantNoActionsFor(3 * probeLost)
	r.wantHealth(undecided, "")

	r.continueGuest()
	r.wantActions(Probe)
	wantEqual(t, r.Observation().Suspensions.LastMs, 3*probeLost/milli)
}

// Seed 1750414: a hung disk delayed the report of the suspension, and the failed probe restarted the VM.
func TestProbeIsIgnoredOnceTheLeaseHasEnded(t *testing.T) {
	r := probedRig(t)
	r.leases[shortLease.ms] = r.now + int64(shim.FreezeMargin(uint64(shortLease.ms)*milli)) + milli
	r.wantNoActionsFor(milli)
	r.finishAction(Probe, "no answer")
	r.wantNoActionsFor(3 * probeLost)
	r.wantHealth(undecided, "")

	// Seed 6006225: the first probe after the renewal came before the guest had continued.
	r.leases[shortLease.ms] = never
	r.wantActions()
	r.wantActionsAfter(int64(shortLease.ms)*milli, Probe)
}

// Seed 188: the shim stalled after the freeze, and the lease was renewed before the report of the suspension.
func TestRenewalAfterTheFreezeAllowsNoProbeBeforeTheOldDeadline(t *testing.T) {
	r := probedRig(t)
	r.wantNoActionsFor(probeLost / 2) // the next probe is due when this one has ended
	margin := int64(shim.FreezeMargin(uint64(shortLease.ms) * milli))
	r.leases[shortLease.ms] = r.now + margin
	r.wantActions()

	r.leases[shortLease.ms] = never
	r.wantActions()
	r.wantNoActionsFor(margin)
}

func TestInspectionIsIgnoredOnceTheLeaseHasEnded(t *testing.T) {
	r := replicaRig(t)
	r.leases[shortLease.ms] = r.now
	r.wantActions()
	r.reportSockets(0)
	r.wantNoActionsFor(second)

	r.leases[shortLease.ms] = never
	r.wantActions()
	r.wantActionsAfter(int64(shortLease.ms)*milli, Probe)
}

// Seed 1710043: the silence of the frozen guest counted as the end of its connections.
func TestSuspendedReplicaIsNotInspectedAndItsLastInspectionIsIgnored(t *testing.T) {
	r := replicaRig(t)
	r.reportSockets(0, 80)
	r.stopVM()
	r.wantActions()
	r.ConfirmWithdrawal(r.now, r.now, "")
	r.wantActionsAfter(inspectInterval, Probe)

	r.suspendGuest()
	r.wantActions()
	r.reportSockets(0)
	r.wantNoActionsFor(second)

	r.continueGuest()
	r.wantActions(Probe)
	r.reportSockets(0, 80)
	r.wantActions(Stop)
}
func TestSuspensionDoesNotCountAsTimeToBoot(t *testing.T) {
	r := adoptedRig(t)
	r.report.Ready = false
	r.wantNoActionsFor(bootTimeout - second)
	r.suspendGuest()
	r.wantNoActionsFor(2 * bootTimeout)

	r.continueGuest()
	r.wantActionsAfter(second+catchUpTime, Kill)
}

func TestInstanceSuspendedInEarlierEpochIsKilledAndStartedAgain(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.suspendGuest()
	r.wantActions()

	r.host.Epoch++
	r.wantActions(Kill)
	r.wantStatus(logv1.Phase_PHASE_PENDING, vocab.Lapsed, "could not continue")

	r.endGuest(&Exit{Code: codeSIGKILL, Reason: vocab.Killed})
	r.wantActions(Start)
	r.wantFailures(0)
}

func TestStoppingInstanceGetsLongerLease(t *testing.T) {
	r := runningRig(t)
	r.stopVM()
	r.wantActions(Stop)

	r.assignLease(longLease)
	r.wantActions(Rebind)
}

func TestWithdrawnReplicaGetsLongerLease(t *testing.T) {
	r := replicaRig(t)
	r.stopVM()
	r.wantActions()
	r.wantReplica("WITHDRAWN")

	r.assignLease(longLease)
	r.wantActions(Rebind)
}

func TestSuspensionDoesNotUseUpTheGracePeriod(t *testing.T) {
	r := runningRig(t)
	r.stopVM()
	r.wantActions(Stop)
	r.wantNoActionsFor(r.gracePeriod() - second)
	r.suspendGuest()
	r.wantNoActionsFor(10 * r.gracePeriod())

	r.continueGuest()
	r.wantActionsAfter(second, Kill)
}

// Seed 2010184.
func TestSuspendedStopKeepsTheGracePeriodOfItsBeginning(t *testing.T) {
	r := runningRig(t)
	grace := r.gracePeriod()
	r.stopVM()
	r.wantActions(Stop)
	r.suspendGuest()
	r.wantNoActionsFor(second)

	r.Want.Spec.StopGrace = blixardv1.Milliseconds(1)
	r.continueGuest()
	r.wantActionsAfter(grace, Kill)
}
