package resource

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// podWithJob returns a pod in a phase, whose container web waits for the success of a job that was last reported as running.
func podWithJob(phase logv1.Phase) *logv1.VM {
	afterJob := &blixardv1.Dependency{Name: "job", Condition: blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED}
	return &logv1.VM{
		Name: "pod",
		Run:  true,
		Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Containers: []*blixardv1.Container{
			{Name: "job", RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_NEVER},
			{Name: "web", StartAfter: []*blixardv1.Dependency{afterJob}},
		}}}},
		DesiredContainers: []*logv1.DesiredContainer{{Name: "job", RunGeneration: 1}, {Name: "web", RunGeneration: 1}},
		Status: &logv1.VMStatus{Phase: phase, Attempt: 1, Containers: []*logv1.ContainerStatus{
			{Name: "job", Phase: logv1.Phase_PHASE_RUNNING, Attempt: 1, RunGeneration: 1},
			{Name: "web", Phase: logv1.Phase_PHASE_PENDING, Reason: string(vocab.Waiting)},
		}},
	}
}

func TestInterruptedJobHasNotEnded(t *testing.T) {
	for _, phase := range []logv1.Phase{logv1.Phase_PHASE_STOPPED, logv1.Phase_PHASE_FAILED} {
		pod := podWithJob(phase)
		if done, err := ContainerFulfils(pod, "job", blixardv1.VMCondition_VM_CONDITION_STOPPED, 0); done || err != nil {
			t.Errorf("in %s, the wait ends with %v", phase, err)
		}
		if job := Container(VM(pod, nil), "job"); job.Status.ExitCode != nil {
			t.Errorf("in %s, the job has the status %v", phase, job.Status)
		}
	}
}

func TestWaitForContainerEndsWithFailureOfItsJob(t *testing.T) {
	pod := podWithJob(logv1.Phase_PHASE_RUNNING)
	pod.DesiredContainers[0].FinishedRun = 1
	pod.DesiredContainers[0].ExitCode = 3
	if _, err := ContainerFulfils(pod, "web", blixardv1.VMCondition_VM_CONDITION_STARTED, 0); err.GetAdvice() != "blixard logs pod/job" {
		t.Errorf("the wait returns %v", err)
	}
}
