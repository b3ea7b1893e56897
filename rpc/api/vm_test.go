package api_test

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// refusedAs checks the code of an error, and the reason in its detail.
func refusedAs(t *testing.T, err error, code connect.Code, reason string) {
	t.Helper()
	if d, _ := apierr.Refused(err); connect.CodeOf(err) != code || d.GetReason() != reason {
		t.Errorf("%v, reason %q; want %v, %s", err, d.GetReason(), code, reason)
	}
}

func vmClient(n *rpctest.Node) blixardv1connect.VMServiceClient {
	return blixardv1connect.NewVMServiceClient(http.DefaultClient, "http://"+n.Address)
}

func TestUpdateVMChangesOnlyGivenFields(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n).BootHost(n.ID)
	c := vmClient(n)
	ctx := t.Context()
	update := func(m *blixardv1.UpdateVMRequest) (*blixardv1.VM, error) {
		m.Name = "web"
		resp, err := c.UpdateVM(ctx, m)
		if err != nil {
			return nil, err
		}
		return resp, nil
	}
	must := func(m *blixardv1.UpdateVMRequest) *blixardv1.VM {
		t.Helper()
		vm, err := update(m)
		if err != nil {
			t.Fatal(err)
		}
		return vm
	}
	spec := rpctest.PublicSpec()
	vm, err := c.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: spec, Labels: map[string]string{"app": "web", "env": "test"}})
	if err != nil {
		t.Fatal(err)
	}
	if !proto.Equal(vm.Spec, spec) || vm.EffectiveSpec.Vcpus != 1 || vm.EffectiveSpec.MemoryBytes != 512<<20 {
		t.Errorf("the spec is %v, with defaults %v", vm.Spec, vm.EffectiveSpec)
	}

	// Labels change at once, without another generation of the spec.
	vm = must(&blixardv1.UpdateVMRequest{Labels: map[string]string{"env": "prod"}})
	if vm.Labels["app"] != "web" || vm.Labels["env"] != "prod" || vm.Generation != 1 {
		t.Errorf("after a change of a label: %v, generation %d", vm.Labels, vm.Generation)
	}
	vm = must(&blixardv1.UpdateVMRequest{UpdateMask: []string{"labels.env"}})
	if _, still := vm.Labels["env"]; still || vm.Labels["app"] != "web" {
		t.Errorf("after the removal of a label: %v", vm.Labels)
	}
	_, err = update(&blixardv1.UpdateVMRequest{UpdateMask: []string{"labels"}})
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")

	// Changing one field of the spec keeps the others.
	read := vm
	vm = must(&blixardv1.UpdateVMRequest{Spec: &blixardv1.VMSpec{Vcpus: 2}})
	if vm.Spec.Vcpus != 2 || vm.Spec.GetProcess().GetArgv()[0] != "/bin/sleep" || vm.Spec.MemoryBytes != 0 || vm.Generation != 2 || vm.Labels["app"] != "web" {
		t.Errorf("after a change of vcpus: %v", vm)
	}

	// A list is replaced only by a client that has read the newest one.
	list := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/sleep", "2"}}}}
	_, err = update(&blixardv1.UpdateVMRequest{Spec: list})
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
	_, err = update(&blixardv1.UpdateVMRequest{Spec: list, Revision: read.Revision})
	refusedAs(t, err, connect.CodeAborted, "Conflict")
	if vm = must(&blixardv1.UpdateVMRequest{Spec: list, Revision: vm.Revision}); vm.Spec.GetProcess().Argv[1] != "2" {
		t.Errorf("after a change of argv: %v", vm.Spec)
	}
	_, err = update(&blixardv1.UpdateVMRequest{UpdateMask: []string{"status"}})
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
	_, err = update(&blixardv1.UpdateVMRequest{Spec: &blixardv1.VMSpec{MemoryBytes: 1 << 20}})
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
	if d, _ := apierr.Refused(err); d.GetField() != "spec.memory_bytes" {
		t.Errorf("the field at fault is %s", d.GetField())
	}
	vm = must(&blixardv1.UpdateVMRequest{UpdateMask: []string{"spec.stopGrace", "spec.memory_bytes"}, Spec: &blixardv1.VMSpec{StopGrace: durationpb.New(time.Second), MemoryBytes: 64 << 20}})
	if vm.Spec.StopGrace.AsDuration() != time.Second || vm.Spec.MemoryBytes != 64<<20 || vm.Spec.Vcpus != 2 {
		t.Errorf("after a change by a mask: %v", vm.Spec)
	}

	// A request with another uid doesn't change a VM of the same name.
	_, err = c.StopVM(ctx, &blixardv1.StopVMRequest{Name: "web", Uid: "1-1"})
	refusedAs(t, err, connect.CodeAborted, "Conflict")

	checked := must(&blixardv1.UpdateVMRequest{Labels: map[string]string{"x": "y"}, ValidateOnly: true})
	now, err := c.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web"})
	if err != nil || checked.Labels["x"] != "y" || now.Labels["x"] != "" {
		t.Errorf("validate_only: %v, and then %v (%v)", checked.Labels, now, err)
	}
}

// An ordinary gRPC client reads at most 4 MiB: also the largest VM, with all its earlier specs.
func TestLargestVMIsReadable(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	ctx := t.Context()
	c := blixardv1connect.NewVMServiceClient(rpctest.H2CClient(), "http://"+n.Address, connect.WithGRPC(), connect.WithReadMaxBytes(4<<20))
	module := &blixardv1.NixosModule{Source: &blixardv1.NixosModule_Inline{Inline: "{ }" + strings.Repeat(" ", 256<<10-3)}}
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{module}, Init: strings.Repeat("#", 64<<10)}}}
	if _, err := c.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: spec}); err != nil {
		t.Fatal(err)
	}
	for i := range uint32(6) {
		if _, err := c.UpdateVM(ctx, &blixardv1.UpdateVMRequest{Name: "web", Spec: &blixardv1.VMSpec{Vcpus: 2 + i}}); err != nil {
			t.Fatal(err)
		}
	}
	if r, err := c.ListVMs(ctx, &blixardv1.ListVMsRequest{}); err != nil || len(r.Vms) != 1 {
		t.Error(r, err)
	}
	if r, err := c.ListVMGenerations(ctx, &blixardv1.ListVMGenerationsRequest{Name: "web"}); err != nil || len(r.Generations) != 6 {
		t.Error(r, err)
	}
}

func TestServerChoosesNames(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := vmClient(n)
	names := map[string]bool{}
	for range 3 {
		resp, err := c.CreateVM(t.Context(), &blixardv1.CreateVMRequest{NamePrefix: "job-", Spec: rpctest.PublicSpec()})
		if err != nil {
			t.Fatal(err)
		}
		names[resp.Name] = strings.HasPrefix(resp.Name, "job-")
	}
	if len(names) != 3 || slices.Contains(slices.Collect(maps.Values(names)), false) {
		t.Errorf("names %v", names)
	}
}

func TestWaitVM(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	c := vmClient(n)
	ctx := t.Context()
	vm, err := c.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()})
	if err != nil {
		t.Fatal(err)
	}
	wait := func(condition blixardv1.VMCondition, revision uint64, timeout time.Duration) (*blixardv1.VM, error) {
		r, err := c.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: "web", Uid: vm.Uid, Revision: revision, Condition: condition, Timeout: durationpb.New(timeout)})
		if err != nil {
			return nil, err
		}
		return r, nil
	}
	// report has the host report that it has acted on the VM's newest assignment.
	report := func(phase logv1.Phase, attempt uint32) {
		w.Lock()
		defer w.Unlock()
		is := w.State.VM("web")
		host := w.State.Node(n.ID).Host
		w.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{
			NodeId: n.ID, BootId: host.BootId, Epoch: host.Epoch, Observations: []*logv1.Observation{{
				Uid: is.Uid, Incarnation: is.Placement.Incarnation, Attempt: attempt, Sequence: host.Sequence + 1, Phase: phase,
				Lease: is.Placement.TargetLease, LeaseMs: is.Placement.TargetLeaseMs, AssignmentRevision: is.AssignmentRevision, SpecGeneration: is.SpecGeneration,
			}}}}})
	}
	_, err = wait(blixardv1.VMCondition_VM_CONDITION_RUNNING, vm.Revision, 100*time.Millisecond)
	refusedAs(t, err, connect.CodeDeadlineExceeded, "TimedOut")
	running := make(chan error, 1)
	go func() {
		_, err := wait(blixardv1.VMCondition_VM_CONDITION_RUNNING, vm.Revision, time.Minute)
		running <- err
	}()
	report(logv1.Phase_PHASE_RUNNING, 1)
	if err := <-running; err != nil {
		t.Fatal(err)
	}

	if _, err := wait(blixardv1.VMCondition_VM_CONDITION_RUNNING, vm.Revision, 0); err != nil {
		t.Errorf("without a time to wait: %v", err)
	}
	_, err = wait(99, 0, time.Minute)
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")

	// A restart is observed when the VM has been started again.
	restarted, err := c.RestartVM(ctx, &blixardv1.RestartVMRequest{Name: "web"})
	if err != nil {
		t.Fatal(err)
	}
	report(logv1.Phase_PHASE_RUNNING, 1)
	_, err = wait(blixardv1.VMCondition_VM_CONDITION_RUNNING, restarted.Revision, 100*time.Millisecond)
	refusedAs(t, err, connect.CodeDeadlineExceeded, "TimedOut")
	report(logv1.Phase_PHASE_RUNNING, 2)
	if _, err := wait(blixardv1.VMCondition_VM_CONDITION_RUNNING, restarted.Revision, time.Minute); err != nil {
		t.Fatal(err)
	}

	_, err = wait(blixardv1.VMCondition_VM_CONDITION_STOPPED, 0, time.Minute)
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")
	if _, err := c.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: "web"}); err != nil {
		t.Fatal(err)
	}
	_, err = wait(blixardv1.VMCondition_VM_CONDITION_RUNNING, 0, time.Minute)
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")
	_, err = wait(blixardv1.VMCondition_VM_CONDITION_DELETED, 0, 100*time.Millisecond)
	refusedAs(t, err, connect.CodeDeadlineExceeded, "TimedOut")
}

// The client makes an id for each call, also if several calls send one message at once.
func TestRequestIDsBelongToCalls(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	ctx := t.Context()
	n.CreateVM("web")
	stop := &blixardv1.StopVMRequest{Name: "web"}
	start := &blixardv1.StartVMRequest{Name: "web"}
	for range 2 {
		if vm, err := c.API.VM.StopVM(ctx, stop); err != nil || vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_STOPPED {
			t.Fatal(vm, err)
		}
		if vm, err := c.API.VM.StartVM(ctx, start); err != nil || vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_RUNNING {
			t.Fatal(vm, err)
		}
	}
	if stop.RequestId != "" {
		t.Errorf("the message has the request id %s", stop.RequestId)
	}
	const calls = 20
	message := &blixardv1.CreateVMRequest{NamePrefix: "job-", Spec: rpctest.PublicSpec()}
	names := make(chan string, calls)
	for range calls {
		go func() {
			vm, err := c.API.VM.CreateVM(ctx, message)
			if err != nil {
				t.Error(err)
				names <- ""
				return
			}
			names <- vm.Name
		}()
	}
	different := map[string]bool{}
	for range calls {
		different[<-names] = true
	}
	if len(different) != calls {
		t.Errorf("%d calls have created %d VMs", calls, len(different))
	}
}

func TestVMLifecycle(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	c := rpctest.Dial(t, nil, n)
	ctx := t.Context()
	create := &blixardv1.CreateVMRequest{Name: "web-1", Spec: rpctest.PublicSpec(), RequestId: strings.ToUpper(client.NewRequestID(w.State.Revision()))}
	first, call := connect.NewClientContext(ctx)
	got, err := c.API.VM.CreateVM(first, create)
	if err != nil {
		t.Fatal(err)
	}
	if id := call.ResponseHeader().Get(apierr.RequestIDHeader); id != strings.ToLower(create.RequestId) {
		t.Errorf("request id %q comes back as %q", create.RequestId, id)
	}
	again, err := c.API.VM.CreateVM(ctx, create)
	if err != nil || again.Uid != got.Uid {
		t.Fatalf("the same request twice: %v, %v", again, err)
	}
	create.Spec.Vcpus = 2
	if _, err = c.API.VM.CreateVM(ctx, create); connect.CodeOf(err) != connect.CodeAborted {
		t.Fatalf("a request id with another payload: %v", err)
	}
	_, err = c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web-1", Spec: rpctest.PublicSpec()})
	if d, id := apierr.Refused(err); connect.CodeOf(err) != connect.CodeAlreadyExists || d.GetCode() != logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS || id == "" {
		t.Fatalf("a name twice: %v, %v, %q", err, d, id)
	}
	get, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web-1"})
	if err != nil || get.Status.Node != "n1" {
		t.Fatalf("get: %v, %v", get, err)
	}
	stop, err := c.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: "web-1"})
	if err != nil || stop.DesiredState != blixardv1.DesiredState_DESIRED_STATE_STOPPED {
		t.Fatalf("stop: %v, %v", stop, err)
	}
	start, err := c.API.VM.StartVM(ctx, &blixardv1.StartVMRequest{Name: "web-1"})
	if err != nil || start.DesiredState != blixardv1.DesiredState_DESIRED_STATE_RUNNING {
		t.Fatalf("start: %v, %v", start, err)
	}
	restart, err := c.API.VM.RestartVM(ctx, &blixardv1.RestartVMRequest{Name: "web-1"})
	if err != nil || w.State.VM("web-1").RunGeneration != 3 {
		t.Fatalf("restart: %v, %v", restart, err)
	}
	explain, err := c.API.VM.ExplainVM(ctx, &blixardv1.ExplainVMRequest{Name: "web-1"})
	if err != nil || len(explain.Verdicts) != 1 {
		t.Fatalf("explain: %v, %v", explain, err)
	}
	del, err := c.API.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: "web-1"})
	if err != nil || del.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
		t.Fatalf("delete: %v, %v", del, err)
	}
	for _, cmd := range w.Commands {
		if cmd.RequestId != "" && (cmd.Principal != "node/n1" || len(cmd.PayloadHash) != 32) {
			t.Errorf("the edge left out something: %v", cmd)
		}
	}
}

// Config.CheckVM runs before anything is proposed.
func TestCheckVMRunsBeforeProposal(t *testing.T) {
	n := &rpctest.Node{}
	n.CheckVM = func(_ context.Context, spec *blixardv1.VMSpec) error {
		if spec.GetProcess().GetArgv()[0] == "/bad" {
			return apierr.Invalid("spec.process", "line 3: syntax error", "correct it")
		}
		return nil
	}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	c := rpctest.Dial(t, nil, n)
	bad := rpctest.PublicSpec()
	bad.GetProcess().Argv[0] = "/bad"
	refused := func(err error) {
		t.Helper()
		if d, _ := apierr.Refused(err); connect.CodeOf(err) != connect.CodeInvalidArgument || d.GetField() != "spec.process" || d.GetMessage() != "line 3: syntax error" {
			t.Error(err)
		}
	}
	w.CreateVM("old")
	before := len(w.Commands)
	_, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: bad})
	refused(err)
	_, err = c.API.VM.UpdateVM(t.Context(), &blixardv1.UpdateVMRequest{Name: "old", Spec: bad, ValidateOnly: true})
	refused(err)
	if len(w.Commands) != before {
		t.Errorf("%d commands", len(w.Commands)-before)
	}
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}); err != nil {
		t.Error(err)
	}
}
