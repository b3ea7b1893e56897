package api_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/alert"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// podScene is a node with the running pod shop, which has the containers web and job.
type podScene struct {
	*rpctest.World
	t     *testing.T
	node  *rpctest.Node
	admin *client.Client
}

func newPodScene(t *testing.T) podScene {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	w.BootHost(n.ID)
	s := podScene{World: w, t: t, node: n, admin: rpctest.Dial(t, rpctest.LoginAs(t, n, "ann", blixardv1.Role_ROLE_ADMIN), n)}

	file := w.AnnounceKernel()
	config := &logv1.ContainerConfig{References: []string{"app:latest"}, Command: []string{"/app"}}
	w.Lock()
	w.Apply(&logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: &logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "6", Kernel: file, Initrd: file}}}})
	w.Apply(&logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: &logv1.AddContainerOp{Digest: file.Digest, Container: config}}})
	w.Unlock()

	pod := &blixardv1.Pod{}
	for _, name := range []string{"web", "job"} {
		image := &blixardv1.ContainerImage{Reference: "app", SizeBytes: 16 << 20, Env: map[string]string{"PASSWORD": "hunter2"}}
		pod.Containers = append(pod.Containers, &blixardv1.Container{
			Name:       name,
			Source:     &blixardv1.Container_Image{Image: image},
			Labels:     map[string]string{"role": name},
			Interfaces: []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}},
		})
	}
	spec := &blixardv1.VMSpec{MemoryBytes: 64 << 20, Source: &blixardv1.VMSpec_Pod{Pod: pod}}
	s.must(s.admin.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "shop", Spec: spec}))
	w.ReportVMs(n.ID)
	return s
}

func (s podScene) must(vm *blixardv1.VM, err error) *blixardv1.VM {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
	return vm
}

// wantWait checks a condition once. want is a part of the error, or "<nil>".
func (s podScene) wantWait(name string, condition blixardv1.VMCondition, revision uint64, want string) {
	s.t.Helper()
	_, err := s.admin.API.VM.WaitVM(s.t.Context(), &blixardv1.WaitVMRequest{Name: name, Condition: condition, Revision: revision, Timeout: durationpb.New(0)})
	if !strings.Contains(fmt.Sprint(err), want) {
		s.t.Errorf("the wait for %s of %s returns %v, want %q", condition, name, err, want)
	}
}

// finishJob reports that the first run of job has ended.
func (s podScene) finishJob(phase logv1.Phase, exitCode int32) {
	s.Lock()
	defer s.Unlock()
	vm := s.State.VM("shop")
	host := s.State.Node(s.node.ID).Host
	job := &logv1.ContainerStatus{Name: "job", Phase: phase, Reason: "Exited", ExitCode: exitCode, Attempt: 1, RunGeneration: 1, Finished: true}
	observed := &logv1.Observation{
		Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Sequence: host.Sequence + 1, AssignmentRevision: vm.AssignmentRevision,
		Phase: logv1.Phase_PHASE_RUNNING, Attempt: 1, SpecGeneration: 1, Containers: []*logv1.ContainerStatus{vm.Status.Containers[0], job},
	}
	report := &logv1.HostReportOp{NodeId: s.node.ID, BootId: host.BootId, Epoch: host.Epoch, Observations: []*logv1.Observation{observed}}
	s.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
}

func TestContainerIsStoppedAndAwaitedByItsName(t *testing.T) {
	s := newPodScene(t)
	web := s.must(s.admin.API.VM.StopVM(t.Context(), &blixardv1.StopVMRequest{Name: "shop/web"}))
	if web.Name != "shop/web" || web.Labels["role"] != "web" {
		t.Errorf("the answer is %v", web)
	}

	s.wantWait("shop/web", blixardv1.VMCondition_VM_CONDITION_STOPPED, web.Revision, "did not reach")
	s.ReportVMs(s.node.ID)
	s.wantWait("shop/web", blixardv1.VMCondition_VM_CONDITION_STOPPED, web.Revision, "<nil>")
	s.wantWait("shop", blixardv1.VMCondition_VM_CONDITION_HEALTHY, web.Revision, "<nil>")
	s.wantWait("shop/db", blixardv1.VMCondition_VM_CONDITION_STARTED, 0, "does not exist")

	_, err := s.admin.API.VM.DeleteVM(t.Context(), &blixardv1.DeleteVMRequest{Name: "shop/web"})
	if !strings.Contains(fmt.Sprint(err), "only for a whole VM") {
		t.Errorf("the deletion of a container returns %v", err)
	}
}

func TestPodIsHealthyAfterItsJobHasSucceeded(t *testing.T) {
	s := newPodScene(t)
	s.finishJob(logv1.Phase_PHASE_STOPPED, 0)
	s.wantWait("shop", blixardv1.VMCondition_VM_CONDITION_HEALTHY, 0, "<nil>")
}

func TestFailedContainerShowsInItsPod(t *testing.T) {
	s := newPodScene(t)
	s.finishJob(logv1.Phase_PHASE_FAILED, 3)
	s.wantWait("shop", blixardv1.VMCondition_VM_CONDITION_STARTED, 0, "container shop/job failed")

	pod := s.must(s.admin.API.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "shop"}))
	if pod.Status.Health != blixardv1.HealthState_HEALTH_STATE_UNHEALTHY || pod.Containers[1].Status.GetExitCode() != 3 {
		t.Errorf("the pod is %v", pod)
	}

	s.Lock()
	defer s.Unlock()
	if alerts := fmt.Sprint(alert.Collect(s.State, s.State.HostLossRisk, nil, time.Now())); !strings.Contains(alerts, "vm/shop/job") {
		t.Errorf("the alerts are %s", alerts)
	}
}

func TestViewerSeesNoVariableOfContainer(t *testing.T) {
	s := newPodScene(t)
	viewer := rpctest.Dial(t, rpctest.LoginAs(t, s.node, "vic", blixardv1.Role_ROLE_VIEWER), s.node)
	for _, name := range []string{"shop", "shop/web"} {
		for _, caller := range []*client.Client{viewer, s.admin} {
			vm := s.must(caller.API.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: name}))
			if strings.Contains(vm.String(), "hunter2") != (caller == s.admin) {
				t.Errorf("the answer is %v", vm)
			}
		}
	}
}

func TestOutdatedVMIsAnAlertAfterThirtyDays(t *testing.T) {
	s := newPodScene(t)
	file := s.AnnounceKernel()
	s.Lock()
	kernel := &logv1.GuestKernel{Version: "7", Kernel: file, Initrd: file, Modules: file}
	s.Apply(&logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: &logv1.SetKernelOp{Kernel: kernel}}})
	s.Unlock()

	pod := s.must(s.admin.API.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "shop"}))
	since := pod.Status.Kernel.GetOutdatedTime().AsTime()
	isAlertAfter := func(days int) bool {
		alerts := alert.Collect(s.State, s.State.HostLossRisk, nil, since.AddDate(0, 0, days))
		return strings.Contains(fmt.Sprint(alerts), "30 days: shop")
	}
	if isAlertAfter(29) || !isAlertAfter(30) {
		t.Errorf("the alert after 29 days: %t, and after 30: %t", isAlertAfter(29), isAlertAfter(30))
	}

	pin := &blixardv1.UpdateVMRequest{Name: "shop", Spec: &blixardv1.VMSpec{KernelVersion: "6"}, UpdateMask: []string{"spec.kernel_version"}}
	s.must(s.admin.API.VM.UpdateVM(t.Context(), pin))
	if isAlertAfter(30) {
		t.Error("a pinned VM is an alert")
	}
}
