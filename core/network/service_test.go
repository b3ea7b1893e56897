package network

import (
	"slices"
	"testing"

	"github.com/blixard/blixard/core/schedule"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// vmChange is one way in which a VM differs from a healthy replica.
type vmChange func(*logv1.VM)

// replicaWith returns a healthy replica of the service web on host 1, after some changes.
func replicaWith(name string, changes ...vmChange) *logv1.VM {
	vm := &logv1.VM{
		Name: name, Uid: name, Run: true, RunGeneration: 1, SpecGeneration: 1,
		Spec:      &blixardv1.VMSpec{Service: "web"},
		Placement: &logv1.Placement{NodeId: 1, Incarnation: &logv1.Incarnation{Index: 5}},
		Status:    &logv1.VMStatus{Phase: logv1.Phase_PHASE_RUNNING, Replica: serving, Attempt: 2, SpecGeneration: 1, AssignmentRevision: 10},
	}
	for _, change := range changes {
		change(vm)
	}
	return vm
}

func unchanged(*logv1.VM)         {}
func withoutService(vm *logv1.VM) { vm.Spec.Service = "" }
func withoutHost(vm *logv1.VM)    { vm.Placement = nil }
func stoppedByUser(vm *logv1.VM)  { vm.Run = false }
func pausedByUser(vm *logv1.VM)   { vm.Paused = true }
func finishedRun(vm *logv1.VM)    { vm.FinishedRun = vm.RunGeneration }
func heldByDrain(vm *logv1.VM)    { vm.Placement.Held = true }
func leavingHost(vm *logv1.VM)    { vm.Placement.Leaving = true }
func failedOnce(vm *logv1.VM)     { vm.Status.Failures = 1 }
func withNewSpec(vm *logv1.VM)    { vm.SpecGeneration++ }

func inPhase(phase logv1.Phase) vmChange {
	return func(vm *logv1.VM) { vm.Status.Phase = phase }
}

func reportedAs(state logv1.ReplicaState) vmChange {
	return func(vm *logv1.VM) { vm.Status.Replica = state }
}

func withReason(reason vocab.VMReason) vmChange {
	return func(vm *logv1.VM) { vm.Status.Reason = string(reason) }
}

func withRestartMark(mark *logv1.RestartMark) vmChange {
	return func(vm *logv1.VM) { vm.RestartMark = mark }
}

func movingLive(vm *logv1.VM) {
	vm.Migration = &logv1.Migration{State: logv1.MigrationState_MIGRATION_STATE_PREPARING, Other: &logv1.Placement{NodeId: 2}}
}

func movingOffline(vm *logv1.VM) {
	movingLive(vm)
	vm.Migration.Offline = true
}

func TestReportReplacesReplicaState(t *testing.T) {
	old := &logv1.VMStatus{Replica: serving, Attempt: 2, SpecGeneration: 1}
	for _, c := range []struct {
		name                string
		reported            logv1.ReplicaState
		attempt, generation uint32
		want                logv1.ReplicaState
	}{
		{"an unchecked guest keeps its earlier result", unchecked, 2, 1, serving},
		{"a starting guest keeps its earlier result", starting, 2, 1, serving},
		{"a new attempt discards the earlier result", starting, 3, 1, starting},
		{"a new spec discards the earlier result", starting, 2, 2, starting},
		{"a withdrawal takes effect at once", withdrawn, 2, 1, withdrawn},
		{"a worse result of a check takes effect at once", portless, 2, 1, portless},
	} {
		t.Run(c.name, func(t *testing.T) {
			report := &logv1.Observation{Replica: c.reported, Attempt: c.attempt, SpecGeneration: c.generation}
			wantEqual(t, ObserveReplica(old, report), c.want)
		})
	}
}

func TestReplicaStateForHosts(t *testing.T) {
	for _, c := range []struct {
		name   string
		change vmChange
		want   logv1.ReplicaState
	}{
		{"a running replica has the reported state", reportedAs(portless), portless},
		{"a VM without a service has no state", withoutService, logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED},
		{"a stopped replica is down before its host reports it", stoppedByUser, down},
		{"a finished replica is down", finishedRun, down},
		{"a replica without a host is down", withoutHost, down},
		{"a held replica is down", heldByDrain, down},
		{"a failed replica is down", inPhase(logv1.Phase_PHASE_FAILED), down},
		{"a pending replica is starting despite an earlier report", inPhase(logv1.Phase_PHASE_PENDING), starting},
		{"a replica without a reported state is starting", reportedAs(logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED), starting},
		{"an unknown state counts as starting", reportedAs(serving + 1), starting},
	} {
		t.Run(c.name, func(t *testing.T) {
			wantEqual(t, replicaStateOf(replicaWith("web-1", c.change)), c.want)
		})
	}
}

func TestInService(t *testing.T) {
	restartsWhenBuilt := func(vm *logv1.VM) {
		withNewSpec(vm)
		vm.RestartWhenBuilt = true
	}
	for _, c := range []struct {
		name   string
		change vmChange
		want   bool
	}{
		{"a serving replica is in service", unchanged, true},
		{"a healthy replica needs no port", reportedAs(portless), true},
		{"an unchecked replica is out of service", reportedAs(unchecked), false},
		{"a paused replica is out of service", pausedByUser, false},
		{"an unreachable replica is out of service", inPhase(logv1.Phase_PHASE_UNREACHABLE), false},
		{"a request to leave ends the service", leavingHost, false},
		{"an offline move ends the service", movingOffline, false},
		{"a live move keeps the service", movingLive, true},
		{"a new spec without a restart keeps the service", withNewSpec, true},
		{"a new spec with a restart ends the service", restartsWhenBuilt, false},
		{"a restart of the current attempt ends the service", withRestartMark(&logv1.RestartMark{Incarnation: 5, Attempt: 2}), false},
		{"a restart that the host has not received ends the service", withRestartMark(&logv1.RestartMark{Incarnation: 5, Attempt: 1, Revision: 11}), false},
		{"a completed restart resumes the service", withRestartMark(&logv1.RestartMark{Incarnation: 5, Attempt: 1, Revision: 10}), true},
		{"a restart of an earlier incarnation is ignored", withRestartMark(&logv1.RestartMark{Incarnation: 4, Attempt: 2}), true},
	} {
		t.Run(c.name, func(t *testing.T) {
			wantEqual(t, InService(replicaWith("web-1", c.change)), c.want)
		})
	}
}

func TestDrainAwaitsOtherReplicas(t *testing.T) {
	booting := reportedAs(starting)
	failed := inPhase(logv1.Phase_PHASE_FAILED)
	for _, c := range []struct {
		name                   string
		drained, second, third vmChange
		want                   string
	}{
		{"healthy replicas are not awaited", unchanged, unchanged, unchanged, ""},
		{"a booting replica is awaited", unchanged, unchanged, booting, "third"},
		{"a leaving replica is awaited", unchanged, leavingHost, unchanged, "second"},
		{"the first of two booting replicas is awaited", unchanged, booting, booting, "second"},
		{"a broken replica is preferred to a booting one", unchanged, booting, failed, "third"},
		{"a stopped replica is not awaited", unchanged, stoppedByUser, unchanged, ""},
		{"a paused replica is not awaited", unchanged, pausedByUser, unchanged, ""},
		{"a held replica is not awaited", unchanged, heldByDrain, unchanged, ""},
		{"a finished replica is not awaited", unchanged, finishedRun, unchanged, ""},
		{"a replica that does not serve is stopped at once", booting, booting, unchanged, ""},
		{"a replica that serves until its restart must wait", withRestartMark(&logv1.RestartMark{Incarnation: 5, Attempt: 2}), booting, unchanged, "second"},
	} {
		t.Run(c.name, func(t *testing.T) {
			others := []*logv1.VM{replicaWith("second", c.second), replicaWith("third", c.third)}
			wantEqual(t, AwaitedReplica(replicaWith("drained", c.drained), others).GetName(), c.want)
		})
	}
}

func TestBrokenReplicas(t *testing.T) {
	pending := inPhase(logv1.Phase_PHASE_PENDING)
	for _, c := range []struct {
		name    string
		changes []vmChange
		want    bool
	}{
		{"a booting replica is not broken", []vmChange{reportedAs(starting)}, false},
		{"an overdue boot is broken", []vmChange{withReason(vocab.BootOverdue)}, true},
		{"a replica that has failed is broken", []vmChange{failedOnce}, true},
		{"a replica that is down is broken", []vmChange{reportedAs(down)}, true},
		{"a replica that waits is not broken", []vmChange{pending, withReason(vocab.Waiting)}, false},
		{"a container that has waited too long is broken", []vmChange{pending, withReason(vocab.Waiting), reportedAs(down)}, true},
		{"a container that needs a restart of its pod is broken", []vmChange{pending, withReason(vocab.Created)}, true},
		{"a failed replica may recover on its next host", []vmChange{failedOnce, leavingHost}, false},
		{"an unreachable replica is broken even while it leaves", []vmChange{inPhase(logv1.Phase_PHASE_UNREACHABLE), leavingHost}, true},
		{"a replica that finds no host is broken", []vmChange{withoutHost}, true},
		{"a replica that was just released is not broken", []vmChange{withoutHost, withReason(vocab.Released)}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			wantEqual(t, IsBroken(replicaWith("web-1", c.changes...)), c.want)
		})
	}
}

func TestReplicaPlaces(t *testing.T) {
	zones := map[uint64]string{1: "east", 2: "west"}
	labels := func(node uint64) map[string]string { return map[string]string{schedule.ZoneLabel: zones[node]} }
	for _, c := range []struct {
		name   string
		change vmChange
		want   []schedule.Replica
	}{
		{"a replica counts on its host and in its zone", unchanged, []schedule.Replica{{UID: "web-1", Host: 1, Zone: "east"}}},
		{"a moving replica counts on its target", movingLive, []schedule.Replica{{UID: "web-1", Host: 2, Zone: "west"}}},
		{"a leaving replica does not count", leavingHost, nil},
		{"a stopped replica does not count", stoppedByUser, nil},
		{"a replica without a host does not count", withoutHost, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := ReplicaPlaces([]*logv1.VM{replicaWith("web-1", c.change)}, labels)
			if !slices.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}

func TestServiceAddressIsReleasedWithLastReplica(t *testing.T) {
	const shared = "10.0.0.200"
	attachedAt := func(address string) vmChange {
		return func(vm *logv1.VM) {
			vm.Attachments = []*logv1.Attachment{{Network: "lan", Address: address, Mac: address, ServiceAddress: shared}}
		}
	}
	first := replicaWith("web-1", attachedAt("10.0.0.2"))
	second := replicaWith("web-2", attachedAt("10.0.0.3"))

	for _, c := range []struct {
		name      string
		deleted   []*logv1.VM
		wantTaken bool
	}{
		{"the replicas take the address", nil, true},
		{"the address outlasts the replica that took it", []*logv1.VM{first}, true},
		{"the last replica releases the address", []*logv1.VM{first, second}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			var index Index
			index.UpdateVM(nil, first)
			index.UpdateVM(nil, second)
			for _, vm := range c.deleted {
				index.UpdateVM(vm, nil)
			}
			wantEqual(t, index.IsTaken(shared), c.wantTaken)
		})
	}
}
