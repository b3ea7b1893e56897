package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// replicaRig returns a running replica whose first inspection is pending.
func replicaRig(t *testing.T, ports ...*blixardv1.PortForward) *rig {
	r := runningRig(t)
	r.Want.Spec.Service = "web"
	r.Want.Spec.Interfaces = []*blixardv1.Interface{{Ports: ports}}
	r.Want.Interfaces = []*logv1.InterfaceConfig{{}}
	r.wantActions(Probe)
	return r
}

func (r *rig) reportSockets(connections int, listening ...uint16) {
	r.finishWith(Probe, Done{Sockets: Sockets{listening, connections}})
}

func (r *rig) wantReplica(state string) {
	r.t.Helper()
	wantEqual(r.t, r.Observation().Replica.String(), "REPLICA_STATE_"+state)
}

func TestReplicaServesWhenItListensAtItsPort(t *testing.T) {
	r := replicaRig(t, &blixardv1.PortForward{GuestPort: 80})
	r.wantReplica("STARTING")
	r.reportSockets(0, 22)
	r.wantActionsAfter(inspectInterval, Probe)
	r.wantReplica("UNCHECKED")
	r.reportSockets(0, 22, 80)
	r.wantNoMoreActions()
	r.wantReplica("SERVING")
}

func TestEndedReplicaHasStateOnlyAfterLiveHandover(t *testing.T) {
	for _, isOffline := range []bool{false, true} {
		r := replicaRig(t)
		r.reportSockets(0, 80)
		r.assignSource().Offline = isOffline
		r.report.HandedOver = migrationID
		r.endGuest(&Exit{Reason: vocab.Interrupted})
		r.deliverReport()

		hasState := r.Observation().Replica != logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED
		wantEqual(t, hasState, !isOffline)
	}
}

// addSlowCommand adds a health check whose first probe comes after a minute.
func (r *rig) addSlowCommand() {
	check := r.addHealthCheck()
	check.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{}}
	check.Interval = blixardv1.Milliseconds(60_000)
}

func TestReplicaThatIsNotHealthyIsAFallback(t *testing.T) {
	r := replicaRig(t)
	r.addSlowCommand()
	r.reportSockets(0, 80)
	r.wantActions()
	r.wantReplica("FALLBACK")

	r.wantActionsAfter(60*second, Probe)
	r.finishAction(Probe, "exit code 1")
	r.wantActions()
	wantEqual(t, r.Observation().Health, unhealthy)
	r.wantReplica("FALLBACK")

	r.stopVM()
	r.wantActions()
	r.wantReplica("WITHDRAWN")
}

func TestClientsWaitForTheCheckOfARestartedReplica(t *testing.T) {
	r := replicaRig(t)
	r.addSlowCommand()
	r.reportSockets(0, 80)
	r.endGuest(&Exit{Reason: vocab.Interrupted})
	r.wantActions(Start)
	r.bootGuest()
	r.wantActions(Probe)

	r.reportSockets(0, 80)
	r.wantActions()
	r.wantReplica("UNCHECKED")
	r.wantActionsAfter(checkWait)
	r.wantReplica("FALLBACK")
}

func TestBootIsOverdueAfterFiveMinutesOfOneBoot(t *testing.T) {
	r := runningRig(t)
	r.wantNoActionsFor(bootOverdueAfter)
	r.report.Boot = &logv1.BootReport{State: logv1.BootState_BOOT_STATE_BOOTING}
	r.deliverReport()
	r.wantNoActionsFor(bootOverdueAfter - second)
	r.wantStatus(logv1.Phase_PHASE_RUNNING, "Booting", "yet")
	r.wantNoActionsFor(2 * second)
	r.wantStatus(logv1.Phase_PHASE_RUNNING, vocab.BootOverdue, "5 minutes")
}

func TestReplicaWithoutPortsWaitsLongerIfItHadOne(t *testing.T) {
	for hadListened, wait := range map[bool]int64{false: listenWait, true: repeatedListenWait} {
		r := replicaRig(t)
		if hadListened {
			r.reportSockets(0, 80)
			r.endGuest(&Exit{Reason: "Interrupted"})
			r.wantActions(Start)
			r.bootGuest()
			r.wantActions(Probe)
		}
		r.reportSockets(0)
		r.now += wait - 1
		r.wantActions(Probe)
		r.wantReplica("STARTING")
		r.wantActionsAfter(1)
		r.wantReplica("PORTLESS")
	}
}

func TestReplicaIsWithdrawnBeforeEachStop(t *testing.T) {
	runCases(t, map[string]func(*rig){
		"stop": (*rig).stopVM, "restart": (*rig).restartVM, "deletion": (*rig).deleteVM, "shutdown": func(r *rig) { r.shutdownAt = r.now },
	}, func(t *testing.T, request func(*rig)) {
		r := replicaRig(t)
		r.reportSockets(0, 80)
		request(r)
		r.wantActions()
		r.wantReplica("WITHDRAWN")
		r.ConfirmWithdrawal(r.now, r.now-1, "") // of an earlier withdrawal
		r.wantNoActionsFor(second)
		r.ConfirmWithdrawal(r.now, r.now, "")
		for _, connections := range []int{1, 0} {
			r.wantActionsAfter(inspectInterval, Probe)
			r.reportSockets(connections, 80)
		}
		r.wantActions(Stop)
	})
}

func TestGracePeriodEndsWithdrawal(t *testing.T) {
	r := replicaRig(t)
	r.stopVM()
	r.wantActionsAfter(grace, Stop)
	r.wantActionsAfter(grace, Kill)
}

// Seed 1102711: the result of the snapshot arrived before the report that the guest had resumed.
func TestReplicaIsWithdrawnAlthoughSnapshotHasPausedIt(t *testing.T) {
	runCases(t, changes{
		"stop during the snapshot":     func(*rig) {},
		"stop, then the snapshot ends": func(r *rig) { r.finishWith(Snapshot, Done{Image: &logv1.SnapshotImage{}}) },
		// Seed 1241610: the snapshot resumes the guest, although a pause was requested meanwhile.
		"stop and pause during the snapshot": func(r *rig) { r.Want.Paused = true },
		"stop and pause, then the snapshot ends": func(r *rig) {
			r.Want.Paused = true
			r.finishWith(Snapshot, Done{Image: &logv1.SnapshotImage{}})
		},
	}, func(t *testing.T, finish func(*rig)) {
		r := replicaRig(t)
		r.reportSockets(0, 80)
		r.requestSnapshots("3-60")
		r.wantActions(Snapshot)
		r.report.Paused = true
		r.stopVM()
		finish(r)
		r.wantActions()
		r.wantReplica("WITHDRAWN")
		r.wantActionsAfter(grace, Stop)
	})
}

// Seed 6022545: the guest had resumed, and a hung disk delayed the report of that.
func TestReplicaIsWithdrawnAlthoughFullDiskHasPausedIt(t *testing.T) {
	r := replicaRig(t)
	r.report.Paused = true
	r.report.DiskFull = true
	r.stopVM()
	r.wantActionsAfter(grace, Stop)
}

// Seed 1108315: the guest ignored its stop signal, and stayed withdrawn permanently.
func TestStopIsCompletedAfterItsRestartIsSuperseded(t *testing.T) {
	for _, policy := range []blixardv1.RestartPolicy{blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS, blixardv1.RestartPolicy_RESTART_POLICY_NEVER} {
		r := runningRig(t)
		r.Want.Spec.RestartPolicy = policy
		r.Want.RestartWhenBuilt = true
		r.updateSpec()
		r.wantActions(Build)
		r.finishAction(Build, "")
		r.wantActions(Stop)
		r.Want.RestartWhenBuilt = false
		r.wantActionsAfter(grace, Kill)
		r.endGuest(nil)
		r.wantActions(Start)
	}
}
