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
	r.wantOrders()
	r.finishOrder(Probe, "no answer")
	r.wantNoOrdersFor(3 * probeLost)
	r.wantHealth(undecided, "")

	r.continueGuest()
	r.wantOrders(Probe)
	wantEqual(t, r.Observation().Suspensions.LastMs, 3*probeLost/milli)
}

// Seed 1750414: a hung disk delayed the report of the suspension, and the failed probe restarted the VM.
func TestProbeIsIgnoredOnceTheLeaseHasEnded(t *testing.T) {
	r := probedRig(t)
	r.leases[shortLease.ms] = r.now + int64(shim.FreezeMargin(uint64(shortLease.ms)*milli)) + milli
	r.wantNoOrdersFor(milli)
	r.finishOrder(Probe, "no answer")
	r.wantNoOrdersFor(3 * probeLost)
	r.wantHealth(undecided, "")

	r.leases[shortLease.ms] = never
	r.wantOrders(Probe)
}

// Seed 188: the shim stalled after the freeze, and the lease was renewed before the report of the suspension.
func TestRenewalAfterTheFreezeAllowsNoProbeBeforeTheOldDeadline(t *testing.T) {
	r := probedRig(t)
	r.wantNoOrdersFor(probeLost / 2) // the next probe is due when this one has ended
	margin := int64(shim.FreezeMargin(uint64(shortLease.ms) * milli))
	r.leases[shortLease.ms] = r.now + margin
	r.wantOrders()

	r.leases[shortLease.ms] = never
	r.wantOrdersAfter(margin, Probe)
}

func TestInspectionIsIgnoredOnceTheLeaseHasEnded(t *testing.T) {
	r := replicaRig(t)
	r.leases[shortLease.ms] = r.now
	r.wantOrders()
	r.reportSockets(0)
	r.wantNoOrdersFor(second)

	r.leases[shortLease.ms] = never
	r.wantOrders(Probe)
}

// Seed 1710043: the silence of the frozen guest counted as the end of its connections.
func TestSuspendedReplicaIsNotInspectedAndItsLastInspectionIsIgnored(t *testing.T) {
	r := replicaRig(t)
	r.reportSockets(0, 80)
	r.stopVM()
	r.wantOrders()
	r.ConfirmWithdrawal(r.now, r.now, "")
	r.wantOrdersAfter(inspectInterval, Probe)

	r.suspendGuest()
	r.wantOrders()
	r.reportSockets(0)
	r.wantNoOrdersFor(second)

	r.continueGuest()
	r.wantOrders(Probe)
	r.reportSockets(0, 80)
	r.wantOrders(Stop)
}
func TestSuspensionDoesNotCountAsTimeToBoot(t *testing.T) {
	r := adoptedRig(t)
	r.report.Ready = false
	r.wantNoOrdersFor(bootTimeout - second)
	r.suspendGuest()
	r.wantNoOrdersFor(2 * bootTimeout)

	r.continueGuest()
	r.wantOrdersAfter(second+catchUpTime, Kill)
}

func TestInstanceSuspendedInEarlierEpochIsKilledAndStartedAgain(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.suspendGuest()
	r.wantOrders()

	r.host.Epoch++
	r.wantOrders(Kill)
	r.wantStatus(logv1.Phase_PHASE_PENDING, vocab.Lapsed, "could not continue")

	r.endGuest(&Exit{Code: codeSIGKILL, Reason: vocab.Killed})
	r.wantOrders(Start)
	r.wantFailures(0)
}

func TestStoppingInstanceGetsLongerLease(t *testing.T) {
	r := runningRig(t)
	r.stopVM()
	r.wantOrders(Stop)

	r.assignLease(longLease)
	r.wantOrders(Rebind)
}

func TestWithdrawnReplicaGetsLongerLease(t *testing.T) {
	r := replicaRig(t)
	r.stopVM()
	r.wantOrders()
	r.wantReplica("WITHDRAWN")

	r.assignLease(longLease)
	r.wantOrders(Rebind)
}

func TestSuspensionDoesNotUseUpTheGracePeriod(t *testing.T) {
	r := runningRig(t)
	r.stopVM()
	r.wantOrders(Stop)
	r.wantNoOrdersFor(r.gracePeriod() - second)
	r.suspendGuest()
	r.wantNoOrdersFor(10 * r.gracePeriod())

	r.continueGuest()
	r.wantOrdersAfter(second, Kill)
}

// Seed 2010184.
func TestSuspendedStopKeepsTheGracePeriodOfItsBeginning(t *testing.T) {
	r := runningRig(t)
	grace := r.gracePeriod()
	r.stopVM()
	r.wantOrders(Stop)
	r.suspendGuest()
	r.wantNoOrdersFor(second)

	r.Want.Spec.StopGrace = blixardv1.Milliseconds(1)
	r.continueGuest()
	r.wantOrdersAfter(grace, Kill)
}
