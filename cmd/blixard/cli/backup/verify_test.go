package backup

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestBootWatch(t *testing.T) {
	const (
		running   = "phase: VM_PHASE_RUNNING "
		withCheck = "effective_spec { health { agent {} } } "
	)
	tests := []struct {
		name, spec, status string
		// success and problem are parts of the verdict after an hour. Without both, the watch continues.
		success, problem string
	}{
		{"a healthy VM passes", withCheck, running + "health: HEALTH_STATE_HEALTHY", "is healthy", ""},
		{"a check without a result is no success", withCheck, running, "", ""},
		{"a VM without a check passes with a caveat", "", running, "no health check", ""},
		{"a guest that still boots has not passed", "", running + "boot { state: BOOT_STATE_BOOTING }", "", ""},
		{"a crash counts although the VM runs again", "", running + `last_failure { message: "exit code 3" }`, "", "exit code 3"},
		{"a failed unit counts", "", running + `boot { state: BOOT_STATE_BOOTED failed_units: "postgresql.service" }`, "", "postgresql"},
		{"a job may end", "", "phase: VM_PHASE_STOPPED finished: true", "has ended", ""},
		{"a server may not", withCheck, "phase: VM_PHASE_STOPPED finished: true", "", "before its health check"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			vm := &blixardv1.VM{}
			text := "desired_state: DESIRED_STATE_RUNNING " + test.spec + "status { " + test.status + " }"
			if err := prototext.Unmarshal([]byte(text), vm); err != nil {
				t.Fatal(err)
			}

			var watch bootWatch
			start := time.Unix(1, 0)
			hasEnded := watch.observe(vm, start) || watch.observe(vm, start.Add(time.Hour))
			hasVerdict := strings.Contains(watch.success, test.success) && strings.Contains(watch.problem, test.problem)
			if !hasVerdict || hasEnded != (test.success+test.problem != "") {
				t.Errorf("ended: %t, with %+v", hasEnded, watch)
			}
		})
	}
}

func TestPodPassesOnlyWhenEachContainerHas(t *testing.T) {
	running := func(name string) *blixardv1.VM {
		return &blixardv1.VM{
			Name:         name,
			DesiredState: blixardv1.DesiredState_DESIRED_STATE_RUNNING,
			Status:       &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_RUNNING},
		}
	}
	db := running("pod/db")
	db.EffectiveSpec = &blixardv1.VMSpec{Health: &blixardv1.Health{}}
	pod := running("pod")
	pod.Containers = []*blixardv1.VM{running("pod/cron"), db}

	var watch bootWatch
	start := time.Unix(1, 0)
	if watch.observe(pod, start) || watch.observe(pod, start.Add(time.Hour)) {
		t.Fatalf("before the result of the health check: %+v", watch)
	}

	db.Status.Health = blixardv1.HealthState_HEALTH_STATE_HEALTHY
	if !watch.observe(pod, start.Add(time.Hour)) || !strings.Contains(watch.success, "db is healthy") {
		t.Errorf("with that result: %+v", watch)
	}
}

func TestBootWatchReportsAMissingAddress(t *testing.T) {
	vm := &blixardv1.VM{DesiredState: blixardv1.DesiredState_DESIRED_STATE_RUNNING, Status: &blixardv1.VMStatus{
		Phase:  blixardv1.VMPhase_VM_PHASE_RUNNING,
		Health: blixardv1.HealthState_HEALTH_STATE_HEALTHY,
		Boot:   &blixardv1.BootReport{State: blixardv1.BootState_BOOT_STATE_BOOTED, MissingAddresses: []string{"10.0.0.2"}},
	}}
	var w bootWatch
	if !w.observe(vm, time.Now()) || !strings.Contains(w.success, "10.0.0.2") {
		t.Errorf("the verdict is %+v", w)
	}
}
