package resource

import (
	"strconv"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestFulfils(t *testing.T) {
	type change = func(*logv1.VM)
	phase := func(p logv1.Phase, reason string) change {
		return func(v *logv1.VM) {
			v.Status.Phase = p
			v.Status.Reason = reason
		}
	}
	built := func(v *logv1.VM) {
		v.Status.BuiltGeneration = 3
		v.Runner = &logv1.Runner{}
	}
	migration := func(id uint64, state logv1.MigrationState) change {
		return func(v *logv1.VM) { v.Migration = &logv1.Migration{Id: id, State: state} }
	}
	boot := func(state logv1.BootState) change {
		return func(v *logv1.VM) { v.Status.Boot = &logv1.BootReport{State: state} }
	}
	changes := map[string]change{
		"booting":    boot(logv1.BootState_BOOT_STATE_BOOTING),
		"booted":     boot(logv1.BootState_BOOT_STATE_BOOTED),
		"emergency":  boot(logv1.BootState_BOOT_STATE_FAILED),
		"crash-loop": func(v *logv1.VM) { v.Status.Failures = record.CrashLoops },
		"restarted": func(v *logv1.VM) {
			v.SpecRevision = 9
			v.RestartMark = &logv1.RestartMark{Revision: 10}
		},
		"restart-when-built": func(v *logv1.VM) { v.RestartWhenBuilt = true },
		"restart":            func(v *logv1.VM) { v.RestartMark = &logv1.RestartMark{Attempt: 1, Revision: 10} },
		"stop": func(v *logv1.VM) {
			v.Run = false
			v.Deallocated = true
		},
		"pause":       func(v *logv1.VM) { v.Paused = true },
		"delete":      func(v *logv1.VM) { v.Deleting = true },
		"restore":     func(v *logv1.VM) { v.Restore = &logv1.RestoreFrom{Name: "before"} },
		"never":       func(v *logv1.VM) { v.Spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER },
		"process":     func(v *logv1.VM) { v.Spec.Source = &blixardv1.VMSpec_Process{} },
		"old-report":  func(v *logv1.VM) { v.Status.AssignmentRevision = 9 },
		"runs-newest": func(v *logv1.VM) { v.Status.SpecGeneration = 3 },
		"build-error": func(v *logv1.VM) { v.Status.BuildMessage = "error: no" },
		"unhealthy":   func(v *logv1.VM) { v.Status.Health = logv1.HealthState_HEALTH_STATE_UNHEALTHY },
		"too-much-memory": func(v *logv1.VM) {
			v.Status.BootedMemoryMib = 128
			v.Status.MemoryMib = 128
		},
		"built":             built,
		"first-build-error": phase(logv1.Phase_PHASE_FAILED, "BuildFailed"),
		"crashed":           phase(logv1.Phase_PHASE_FAILED, "Crashed"),
		"refused":           phase(logv1.Phase_PHASE_FAILED, "StartFailed"),
		"displaced":         phase(logv1.Phase_PHASE_FAILED, "Displaced"),
		"disk-missing":      phase(logv1.Phase_PHASE_FAILED, "DiskMissing"),
		"ended":             phase(logv1.Phase_PHASE_STOPPED, "Exited"),
		"drained":           phase(logv1.Phase_PHASE_STOPPED, "HostDrained"),
		"paused":            phase(logv1.Phase_PHASE_PAUSED, "Paused"),
		"disk-full":         phase(logv1.Phase_PHASE_PAUSED, "DiskFull"),
		"no-host":           phase(logv1.Phase_PHASE_PENDING, string(vocab.NoHostCan)),
		"moving":            migration(10, logv1.MigrationState_MIGRATION_STATE_SENDING),
		"moved":             migration(10, logv1.MigrationState_MIGRATION_STATE_DONE),
		"moved-later":       migration(11, logv1.MigrationState_MIGRATION_STATE_DONE),
		"not-moved":         migration(10, logv1.MigrationState_MIGRATION_STATE_FAILED),
	}
	// A result is "true", "false", or a part of the error.
	for state, results := range map[string]map[string]string{
		"":                                     {"BUILT": "false", "PREBUILT": "false", "RUNNING": "true", "HEALTHY": "true", "RESIZED": "true", "DELETED": "not deleted", "PAUSED": "not paused", "STOPPED": "always"},
		"booting":                              {"STARTED": "true", "BOOTED": "false"},
		"booted":                               {"BOOTED": "true"},
		"emergency":                            {"BOOTED": "has not booted"},
		"booted restart":                       {"BOOTED": "false"},
		"emergency restart":                    {"BOOTED": "false"},
		"booted restarted":                     {"BOOTED": "false"},
		"booted restarted runs-newest":         {"BOOTED": "true"},
		"crashed crash-loop":                   {"BOOTED": "3 times in a row", "STARTED": "false"},
		"refused":                              {"STARTED": "false"},
		"refused crash-loop":                   {"STARTED": "does not start", "RUNNING": "false", "BOOTED": "the host tries again"},
		"refused crash-loop restart":           {"STARTED": "false"},
		"disk-missing crash-loop":              {"STARTED": "does not start"},
		"crashed crash-loop restart":           {"BOOTED": "false"},
		"old-report":                           {"UNSPECIFIED": "false", "STARTED": "false"},
		"built restart-when-built":             {"BUILT": "true", "PREBUILT": "true", "STARTED": "false"},
		"runs-newest restart-when-built":       {"BUILT": "true", "STARTED": "true"},
		"build-error":                          {"BUILT": "continues with spec generation 2", "PREBUILT": "could not be built", "RUNNING": "true"},
		"build-error restart-when-built":       {"STARTED": "vm rollback web"},
		"build-error old-report":               {"BUILT": "false"},
		"first-build-error":                    {"BUILT": "could not be built", "STARTED": "logs --build web"},
		"first-build-error process":            {"BUILT": "false", "STARTED": "false"},
		"first-build-error process never":      {"STARTED": "false", "STOPPED": "false"},
		"first-build-error process crash-loop": {"STARTED": "the host tries again"},
		"displaced never":                      {"STARTED": "false", "STOPPED": "false"},
		"refused never":                        {"STARTED": "vm start web", "STOPPED": "true"},
		"crashed":                              {"BUILT": "false", "STARTED": "false"},
		"crashed never":                        {"STARTED": "will not be restarted", "STOPPED": "true"},
		"ended never":                          {"STARTED": "true", "RUNNING": "has ended", "STOPPED": "true"},
		"stop":                                 {"BUILT": "true", "PREBUILT": "true", "STARTED": "was stopped", "STOPPED": "false"},
		"stop ended restart-when-built":        {"STOPPED": "true", "UNSPECIFIED": "true"},
		"pause paused restart-when-built":      {"PAUSED": "true"},
		"pause paused":                         {"STARTED": "true", "RUNNING": "was paused"},
		"pause disk-full":                      {"PAUSED": "false"},
		"restart":                              {"STARTED": "false"},
		"restart drained":                      {"RUNNING": "node uncordon n1"},
		"restart no-host":                      {"RUNNING": "no host can run it"},
		"restore":                              {"RUNNING": "false"},
		"restore crashed":                      {"RUNNING": "snapshot before"},
		"unhealthy":                            {"RUNNING": "true", "HEALTHY": "false"},
		"too-much-memory":                      {"RESIZED": "false"},
		"delete":                               {"DELETED": "false", "BUILT": "being deleted", "STARTED": "being deleted"},
		"moving":                               {"MIGRATED": "false", "NOT_MIGRATING": "false"},
		"moved":                                {"MIGRATED": "true", "NOT_MIGRATING": "true"},
		"moved stop":                           {"MIGRATED": "true"},
		"moved-later":                          {"MIGRATED": "moved again"},
		"not-moved":                            {"MIGRATED": "was not moved", "NOT_MIGRATING": "true"},
	} {
		// The VM got generation 3 at revision 10, and still runs with generation 2.
		vm := &logv1.VM{
			Name: "web", Run: true, Revision: 12, SpecGeneration: 3, SpecRevision: 10, AssignmentRevision: 10,
			Placement: &logv1.Placement{Node: "n1"}, PreparedNodes: []uint64{2},
			Spec:   &blixardv1.VMSpec{MemoryBytes: 64 << 20, Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}},
			Status: &logv1.VMStatus{Phase: logv1.Phase_PHASE_RUNNING, Attempt: 1, SpecGeneration: 2, BuiltGeneration: 2, AssignmentRevision: 10},
		}
		for name := range strings.FieldsSeq(state) {
			changes[name](vm)
		}
		for name, want := range results {
			condition, known := blixardv1.VMCondition_value["VM_CONDITION_"+name]
			ok, err := Fulfils(vm, blixardv1.VMCondition(condition), 10)
			got := strconv.FormatBool(ok)
			if err != nil {
				got = err.Message + "; " + err.Advice
			}
			if !known || !strings.Contains(got, want) {
				t.Errorf("%q, %s: got %q, want %q", state, name, got, want)
			}
		}
	}
}

func TestRestartIsPendingUntilNewestSpecRuns(t *testing.T) {
	for runs, want := range map[uint32]bool{1: true, 2: false} {
		vm := &logv1.VM{Run: true, RestartWhenBuilt: true, SpecGeneration: 2, Status: &logv1.VMStatus{SpecGeneration: runs}}
		if got := VM(vm, nil).Status.RestartPending; got != want {
			t.Errorf("with generation %d of 2: %t", runs, got)
		}
	}
}

func TestWaitForFinishedVMEndsWhenItsResourcesAreFree(t *testing.T) {
	for _, deallocated := range []bool{false, true} {
		vm := &logv1.VM{
			Run: true, RunGeneration: 1, FinishedRun: 1, Deallocated: deallocated,
			Spec: &blixardv1.VMSpec{RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_NEVER}, Status: &logv1.VMStatus{Phase: logv1.Phase_PHASE_STOPPED, Attempt: 1},
		}
		if done, err := Fulfils(vm, blixardv1.VMCondition_VM_CONDITION_STOPPED, 0); done != deallocated || err != nil {
			t.Errorf("deallocated: %t; the wait returns %t, %v", deallocated, done, err)
		}
	}
}

// No host builds or starts the new spec of a finished VM.
func TestNoWaitHangsAfterChangeOfFinishedVM(t *testing.T) {
	vm := &logv1.VM{
		Run: true, RunGeneration: 1, FinishedRun: 1, Deallocated: true, Paused: true, RestartWhenBuilt: true, SpecGeneration: 2, SpecRevision: 9, Revision: 9,
		Spec:   &blixardv1.VMSpec{RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_NEVER, Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}},
		Status: &logv1.VMStatus{Phase: logv1.Phase_PHASE_STOPPED, Attempt: 1, SpecGeneration: 1},
	}
	for number, name := range blixardv1.VMCondition_name {
		if done, err := Fulfils(vm, blixardv1.VMCondition(number), 9); !done && err == nil {
			t.Errorf("the wait for %s never ends", name)
		}
	}
}
