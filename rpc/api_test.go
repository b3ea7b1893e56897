package rpc

import (
	"bufio"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
)

// refusedAs checks the code of an error, and the reason in its detail.
func refusedAs(t *testing.T, err error, code connect.Code, reason string) {
	t.Helper()
	if d, _ := apierr.Refused(err); connect.CodeOf(err) != code || d.GetReason() != reason {
		t.Errorf("%v, reason %q; want %v, %s", err, d.GetReason(), code, reason)
	}
}

func publicSpec() *blixardv1.VMSpec {
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/sleep", "infinity"}}}}
}

func vmClient(n *node) blixardv1connect.VMServiceClient {
	return blixardv1connect.NewVMServiceClient(http.DefaultClient, "http://"+n.address)
}

func TestUpdateVMChangesOnlyGivenFields(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n).bootHost(n.id)
	c, ctx := vmClient(n), t.Context()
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
	spec := publicSpec()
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
	n := &node{}
	startCluster(t, noTLS, n)
	ctx := t.Context()
	c := blixardv1connect.NewVMServiceClient(h2cClient(), "http://"+n.address, connect.WithGRPC(), connect.WithReadMaxBytes(4<<20))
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
	n := &node{}
	startCluster(t, noTLS, n)
	c := vmClient(n)
	names := map[string]bool{}
	for range 3 {
		resp, err := c.CreateVM(t.Context(), &blixardv1.CreateVMRequest{NamePrefix: "job-", Spec: publicSpec()})
		if err != nil {
			t.Fatal(err)
		}
		names[resp.Name] = strings.HasPrefix(resp.Name, "job-")
	}
	if len(names) != 3 || slices.Contains(slices.Collect(maps.Values(names)), false) {
		t.Errorf("names %v", names)
	}
}

// Every list has pages, filters, and the revision of its first page.
func TestListsHavePages(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n).bootHost(n.id)
	base, ctx := "http://"+n.address, t.Context()
	vms := vmClient(n)
	volumes := blixardv1connect.NewVolumeServiceClient(http.DefaultClient, base)
	networks := blixardv1connect.NewNetworkServiceClient(http.DefaultClient, base)
	events := blixardv1connect.NewEventServiceClient(http.DefaultClient, base)
	for i := range 5 {
		labels := map[string]string{"even": fmt.Sprint(i%2 == 0)}
		if _, err := vms.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: fmt.Sprint("vm", i), Labels: labels, Spec: publicSpec()}); err != nil {
			t.Fatal(err)
		}
		if _, err := volumes.CreateVolume(ctx, &blixardv1.CreateVolumeRequest{Name: fmt.Sprint("vol", i), Labels: labels, Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 20}}); err != nil {
			t.Fatal(err)
		}
		if _, err := networks.CreateNetwork(ctx, &blixardv1.CreateNetworkRequest{Name: fmt.Sprint("net", i), Labels: labels, Spec: &blixardv1.NetworkSpec{Cidr: fmt.Sprintf("10.%d.0.0/24", i)}}); err != nil {
			t.Fatal(err)
		}
	}
	even := map[string]string{"even": "true"}
	// pages returns the names on all pages of two, and checks their revisions.
	pages := func(one func(token string) (names []string, next string, revision uint64, err error)) (all []string) {
		t.Helper()
		first, token := uint64(0), ""
		for {
			names, next, revision, err := one(token)
			if err != nil || len(names) > 2 || first != 0 && revision != first {
				t.Fatalf("%v at %d, after %d: %v", names, revision, first, err)
			}
			first, token, all = revision, next, append(all, names...)
			if token == "" {
				return all
			}
			vms.UpdateVM(ctx, &blixardv1.UpdateVMRequest{Name: "vm1", Labels: map[string]string{"at": fmt.Sprint(revision)}})
		}
	}
	got := pages(func(token string) (names []string, next string, revision uint64, err error) {
		r, err := vms.ListVMs(ctx, &blixardv1.ListVMsRequest{PageSize: 2, PageToken: token, Labels: even})
		if err != nil {
			return nil, "", 0, err
		}
		for _, vm := range r.Vms {
			names = append(names, vm.Name)
		}
		return names, r.NextPageToken, r.Revision, nil
	})
	if want := []string{"vm0", "vm2", "vm4"}; !slices.Equal(got, want) {
		t.Errorf("VMs %v, want %v", got, want)
	}
	got = pages(func(token string) (names []string, next string, revision uint64, err error) {
		r, err := volumes.ListVolumes(ctx, &blixardv1.ListVolumesRequest{PageSize: 2, PageToken: token, Labels: even})
		if err != nil {
			return nil, "", 0, err
		}
		for _, v := range r.Volumes {
			names = append(names, v.Name)
		}
		return names, r.NextPageToken, r.Revision, nil
	})
	if want := []string{"vol0", "vol2", "vol4"}; !slices.Equal(got, want) {
		t.Errorf("volumes %v, want %v", got, want)
	}
	got = pages(func(token string) (names []string, next string, revision uint64, err error) {
		r, err := networks.ListNetworks(ctx, &blixardv1.ListNetworksRequest{PageSize: 2, PageToken: token})
		if err != nil {
			return nil, "", 0, err
		}
		for _, v := range r.Networks {
			names = append(names, v.Name)
		}
		return names, r.NextPageToken, r.Revision, nil
	})
	if want := []string{"net0", "net1", "net2", "net3", "net4"}; !slices.Equal(got, want) {
		t.Errorf("networks %v, want %v", got, want)
	}
	got = pages(func(token string) (names []string, next string, revision uint64, err error) {
		r, err := events.ListEvents(ctx, &blixardv1.ListEventsRequest{PageSize: 2, PageToken: token})
		if err != nil {
			return nil, "", 0, err
		}
		for _, e := range r.Events {
			if e.Vm != "" && e.VmUid == "" {
				t.Errorf("%s of %s has no uid", e.Type, e.Vm)
			}
			names = append(names, fmt.Sprint(e.Revision, e.Type, e.Vm, e.Message))
		}
		return names, r.NextPageToken, r.Revision, nil
	})
	if len(got) < 15 || len(slices.Compact(slices.Clone(got))) != len(got) || !slices.ContainsFunc(got, func(s string) bool { return strings.Contains(s, "VMPlacedvm4") }) {
		t.Errorf("events %v", got)
	}
	_, err := vms.ListVMs(ctx, &blixardv1.ListVMsRequest{PageToken: "?"})
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
}

// A watch with labels adds the resources that get them, and removes those that lose them.
func TestWatchFollowsLabels(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n)
	c := vmClient(n)
	web := map[string]string{"app": "web"}
	for name, labels := range map[string]map[string]string{"a": web, "b": nil} {
		if _, err := c.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: name, Labels: labels, Spec: publicSpec()}); err != nil {
			t.Fatal(err)
		}
	}
	resp, err := http.Get("http://" + n.address + "/v1/watch?kind=vm&kind=volume&label=app=web")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	steps := json.NewDecoder(bufio.NewReader(resp.Body))
	// until reads lines until one has the text.
	until := func(text string) string {
		t.Helper()
		for {
			var line json.RawMessage
			if err := steps.Decode(&line); err != nil {
				t.Fatal(err)
			}
			if strings.Contains(string(line), `\u001e`) {
				t.Errorf("a message is not expanded: %s", line)
			}
			if strings.Contains(strings.ReplaceAll(string(line), " ", ""), text) {
				return string(line)
			}
			if strings.Contains(string(line), `"b"`) && !strings.Contains(text, `"b"`) {
				t.Errorf("it tells of b: %s", line)
			}
		}
	}
	until(`"name":"a"`)
	c.UpdateVM(t.Context(), &blixardv1.UpdateVMRequest{Name: "b", Labels: web})
	until(`"vms":[{"name":"b"`)
	c.UpdateVM(t.Context(), &blixardv1.UpdateVMRequest{Name: "a", UpdateMask: []string{"labels.app"}})
	until(`"removed":[{"kind":"KIND_VM","name":"a"`)
	volumes := blixardv1connect.NewVolumeServiceClient(http.DefaultClient, "http://"+n.address)
	volumes.CreateVolume(t.Context(), &blixardv1.CreateVolumeRequest{Name: "data", Labels: web, Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 30}})
	until(`"volumes":[{"name":"data"`)
	volumes.DeleteVolume(t.Context(), &blixardv1.DeleteVolumeRequest{Name: "data"})
	until(`"removed":[{"kind":"KIND_VOLUME","name":"data"`)
	c.DeleteVM(t.Context(), &blixardv1.DeleteVMRequest{Name: "b"})
	until(`"removed":[{"kind":"KIND_VM","name":"b"`)

	bad, err := http.Get("http://" + n.address + "/v1/watch?kind=vms")
	if err != nil {
		t.Fatal(err)
	}
	defer bad.Body.Close()
	if bad.StatusCode != http.StatusBadRequest {
		t.Errorf("an unknown kind: %s", bad.Status)
	}
}

// A watch of a node returns the VMs that come to the node, and removes those that leave.
func TestWatchFollowsNode(t *testing.T) {
	a, b := &node{}, &node{}
	w := startCluster(t, noTLS, a, b)
	w.bootHost(a.id)
	w.bootHost(b.id)
	spec := publicSpec()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	vm, err := vmClient(a).CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: spec})
	if err != nil {
		t.Fatal(err)
	}
	from, to := a, b
	if vm.Status.Node == b.name {
		from, to = b, a
	}
	watch := func(n *node) *connect.ServerStreamForClient[blixardv1.WatchResponse] {
		stream, err := blixardv1connect.NewWatchServiceClient(http.DefaultClient, "http://"+a.address).Watch(t.Context(),
			&blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Node: n.name})
		if err != nil || !stream.Receive() {
			t.Fatal(err, stream.Err())
		}
		return stream
	}
	leaves, comes := watch(from), watch(to)
	if len(leaves.Msg().Vms) != 1 || len(comes.Msg().Vms) != 0 {
		t.Fatalf("at first there are %v and %v", leaves.Msg().Vms, comes.Msg().Vms)
	}
	w.mu.Lock()
	w.applyCommand(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{
		NodeId: from.id, Epoch: w.state.Node(from.id).Host.Epoch, Term: 1, WaitedNs: 1 << 60}}})
	w.mu.Unlock()
	for len(leaves.Msg().Removed) == 0 && leaves.Receive() {
	}
	if r := leaves.Msg().Removed; len(r) != 1 || r[0].Uid != vm.Uid {
		t.Errorf("the node that is lost removes %v (%v)", r, leaves.Err())
	}
	for len(comes.Msg().Vms) == 0 && comes.Receive() {
	}
	if vms := comes.Msg().Vms; len(vms) != 1 || vms[0].Status.Node != to.name {
		t.Errorf("the other node gets %v (%v)", vms, comes.Err())
	}
}

func TestWaitVM(t *testing.T) {
	n := &node{}
	w := startCluster(t, noTLS, n)
	w.bootHost(n.id)
	c, ctx := vmClient(n), t.Context()
	vm, err := c.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: publicSpec()})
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
		w.mu.Lock()
		defer w.mu.Unlock()
		is, host := w.state.VM("web"), w.state.Node(n.id).Host
		w.applyCommand(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{
			NodeId: n.id, BootId: host.BootId, Epoch: host.Epoch, Observations: []*logv1.Observation{{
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
	n := &node{}
	startCluster(t, noTLS, n)
	c, ctx := dialNodes(t, nil, n), t.Context()
	createVM(n.world, "web")
	stop, start := &blixardv1.StopVMRequest{Name: "web"}, &blixardv1.StartVMRequest{Name: "web"}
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
	message, names := &blixardv1.CreateVMRequest{NamePrefix: "job-", Spec: publicSpec()}, make(chan string, calls)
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

// All resources have the same fields, and all requests of a kind take the same ones.
func TestResourcesHaveOneShape(t *testing.T) {
	fields := func(m protoreflect.MessageDescriptor) (names []string) {
		for i := range m.Fields().Len() {
			names = append(names, string(m.Fields().Get(i).Name()))
		}
		return names
	}
	checked := 0
	unnamed := map[string]bool{"ClusterService": true, "DiskService": true, "SessionService": true} // what they manage has no name
	protoregistry.GlobalFiles.RangeFilesByPackage("blixard.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			if f.Services().Get(i).Name() == "AccessService" { // users and tokens have no uid, revision or spec
				continue
			}
			methods := f.Services().Get(i).Methods()
			for j := range methods.Len() {
				m := methods.Get(j)
				name, in, out := string(m.Name()), fields(m.Input()), fields(m.Output())
				if (unnamed[string(f.Services().Get(i).Name())] || name == "SetKernel") && !slices.Contains(in, "name") {
					continue
				}
				var want []string
				switch verb := strings.TrimRight(name, "s"); {
				case strings.HasPrefix(verb, "List") && slices.Contains(in, "page_size"):
					want = []string{"page_size", "page_token"}
					if rest := out[len(out)-2:]; !slices.Equal(rest, []string{"next_page_token", "revision"}) {
						t.Errorf("%s returns %v", name, out)
					}
				case strings.HasPrefix(verb, "Get"):
					want = []string{"name", "stale"}
				case strings.HasPrefix(verb, "Create"):
					want = []string{"request_id", "name"}
				case slices.Contains(in, "request_id"):
					want = []string{"request_id", "name", "uid", "revision"}
					if name == "NameImage" { // the name is what changes
						want = []string{"request_id", "uid", "revision", "name"}
					}
				}
				if len(in) < len(want) || !slices.Equal(in[:len(want)], want) {
					t.Errorf("%s begins with %v, want %v", name, in, want)
				}
				if shape := []string{"name", "uid", "labels", "annotations", "revision", "create_time", "spec"}; slices.Contains(out, "uid") {
					checked++
					if !slices.Equal(out[:len(shape)], shape) || !slices.Contains(out, "status") {
						t.Errorf("%s returns %v", name, out)
					}
				}
			}
		}
		return true
	})
	if checked < 30 {
		t.Errorf("only %d methods return a resource", checked)
	}
}

// Users must not depend on anything that changes with the log.
func TestPublicAPIImportsNothingInternal(t *testing.T) {
	protoregistry.GlobalFiles.RangeFilesByPackage("blixard.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Imports().Len() {
			if p := f.Imports().Get(i).Package(); p != "blixard.v1" && p != "google.protobuf" {
				t.Errorf("%s imports %s", f.Path(), p)
			}
		}
		return true
	})
}

func TestConfirmNodeOffChecksUID(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n).bootHost(n.id)
	_, err := dialNodes(t, nil, n).API.Node.ConfirmNodeOff(t.Context(), &blixardv1.ConfirmNodeOffRequest{Name: n.name, Uid: "99"})
	refusedAs(t, err, connect.CodeAborted, "Conflict")
}
