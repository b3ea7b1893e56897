package check

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/frontend"
)

// checkRead compares the answer to a read with a scan of the state that its handler has read.
func (ck *apiChecker) checkRead(call *frontend.Call) {
	if options, ok := call.Request.(interface{ GetStale() bool }); ok && options.GetStale() == call.Handler.IsLinearizable {
		ck.fail(ReadsOptions, call, "the handler does not follow the field stale")
		return
	}

	switch request := call.Request.(type) {
	case *blixardv1.WatchRequest:
		ck.fail(watchIsComplete, call, wrongWatch(call, request))
	case *blixardv1.WaitVMRequest:
		ck.fail(AnswersTruly, call, wrongWait(call, request))
	case *blixardv1.ListVMGenerationsRequest:
		ck.fail(AnswersTruly, call, wrongGenerations(call))
	}

	if stored := requestedRecord(call); stored != nil {
		ck.fail(AnswersTruly, call, wrongGet(call, stored))
	}

	// tryPages checks the later pages of a list.
	if paged, ok := call.Request.(interface{ GetPageToken() string }); ok && paged.GetPageToken() != "" {
		return
	}
	if records, isList := requestedList(call.Handler.State, call.Request); isList {
		ck.checkPage(call, selectable(call, records))
	}
}

// requestedRecord returns the record that a Get asks for, which may be a nil pointer. The result is nil for other reads.
func requestedRecord(call *frontend.Call) proto.Message {
	state := call.Handler.State
	switch request := call.Request.(type) {
	case *blixardv1.GetVMRequest:
		return call.Handler.VMDetails.VM
	case *blixardv1.GetNodeRequest:
		return state.NodeByName(request.Name)
	case *blixardv1.GetVolumeRequest:
		return state.Volume(request.Name)
	case *blixardv1.GetNetworkRequest:
		return state.Network(request.Name)
	case *blixardv1.GetSnapshotRequest:
		return state.Snapshot(request.Name)
	case *blixardv1.GetSecretRequest:
		return state.Secret(request.Name)
	case *blixardv1.GetImageRequest:
		return state.Artifact(request.Name)
	case *blixardv1.GetAddressRequest:
		return state.FloatingAddress(request.Address)
	case *blixardv1.GetSettingsRequest:
		return state.Settings()
	case *blixardv1.GetPinsRequest:
		return cmp.Or(state.Meta().Pins, &logv1.Pins{})
	}
	return nil
}

func wrongGet(call *frontend.Call, stored proto.Message) string {
	exists := stored.ProtoReflect().IsValid()
	switch {
	case exists && call.Err == nil:
		return wrongResource(call, call.Answer, stored)
	case exists:
		return "the resource exists"
	case connect.CodeOf(call.Err) != connect.CodeNotFound:
		return "the resource does not exist"
	}
	return ""
}

// requestedList returns the records that a List asks for, in their order.
func requestedList(state *cluster.State, request proto.Message) (records []proto.Message, isList bool) {
	switch request := request.(type) {
	case *blixardv1.ListVMsRequest:
		return selectRecords(shownVMs(state), request.Labels, func(vm *logv1.VM) bool { return isRequestedVM(request, vm) }), true
	case *blixardv1.ListNodesRequest:
		byName := slices.SortedFunc(state.Nodes, func(a, b *logv1.Node) int { return cmp.Compare(a.Name, b.Name) })
		return selectRecords(slices.Values(byName), request.Labels, matchesAll), true
	case *blixardv1.ListVolumesRequest:
		return selectRecords(state.Volumes, request.Labels, isListedVolume), true
	case *blixardv1.ListNetworksRequest:
		return selectRecords(state.Networks, request.Labels, matchesAll), true
	case *blixardv1.ListSnapshotsRequest:
		return selectRecords(state.Snapshots, request.Labels, func(s *logv1.VMSnapshot) bool { return passesFilter(s.Vm, request.Vm) }), true
	case *blixardv1.ListImagesRequest:
		return selectRecords(state.Artifacts, request.Labels, matchesAll), true
	case *blixardv1.ListSecretsRequest:
		return asMessages(state.Secrets()), true
	case *blixardv1.ListAddressesRequest:
		return asMessages(state.FloatingAddresses()), true
	case *blixardv1.ListKernelsRequest:
		return asMessages(state.Kernels()), true
	case *blixardv1.ListUsersRequest:
		return asMessages(state.Users()), true
	case *blixardv1.ListTokensRequest:
		return asMessages(slices.SortedFunc(slices.Values(state.Tokens()), func(a, b *logv1.Token) int { return cmp.Compare(a.Id, b.Id) })), true
	case *blixardv1.ListEventsRequest:
		state.Events(request.AfterRevision, func(event *logv1.Event) bool {
			if passesFilter(event.Vm, request.Vm) && passesFilter(event.VmUid, request.VmUid) && passesFilter(event.Node, request.Node) {
				records = append(records, event)
			}
			return true
		})
		return records, true
	}
	return nil, false
}

func shownVMs(state *cluster.State) iter.Seq[*logv1.VM] {
	return func(yield func(*logv1.VM) bool) {
		state.VMs("", func(vm *logv1.VM) bool { return yield(state.WithDerivedStatus(vm)) })
	}
}

func selectRecords[M listedRecord](all iter.Seq[M], labels map[string]string, matches func(M) bool) (selected []proto.Message) {
	for stored := range all {
		if matches(stored) && hasAllLabels(stored, labels) {
			selected = append(selected, stored)
		}
	}
	return selected
}

func passesFilter(value, filter string) bool { return filter == "" || value == filter }

func isRequestedVM(request *blixardv1.ListVMsRequest, vm *logv1.VM) bool {
	hasPort := request.HostPort == 0
	for _, nic := range vm.Spec.NetworkInterfaces() {
		for _, port := range nic.Ports {
			if port.HostPort <= request.HostPort && request.HostPort < port.HostPort+max(port.Count, 1) {
				hasPort = true
			}
		}
	}
	return hasPort && passesFilter(vm.Project, request.Project) && passesFilter(vm.Placement.GetNode(), request.Node)
}

// itemsOf returns the resources in the answer to a List.
func itemsOf(answer proto.Message) protoreflect.List {
	message := answer.ProtoReflect()
	return message.Get(message.Descriptor().Fields().Get(0)).List()
}

func nextPageOf(answer proto.Message) string {
	if page, ok := answer.(interface{ GetNextPageToken() string }); ok {
		return page.GetNextPageToken()
	}
	return ""
}

// checkPage checks that a page begins the rest of a list, and has a token exactly if it does not end the list.
func (ck *apiChecker) checkPage(call *frontend.Call, rest []proto.Message) {
	if call.Err != nil {
		ck.fail(AnswersTruly, call, "the list fails")
		return
	}

	items := itemsOf(call.Answer)
	limit := len(rest)
	if paged, ok := call.Request.(interface{ GetPageSize() uint32 }); ok && paged.GetPageSize() != 0 {
		limit = min(limit, int(paged.GetPageSize()))
	}
	isLast := nextPageOf(call.Answer) == ""
	if items.Len() > limit || isLast != (items.Len() == len(rest)) {
		ck.fail(ReadsOptions, call, fmt.Sprintf("the page has %d of %d remaining items, and the token %q", items.Len(), len(rest), nextPageOf(call.Answer)))
		return
	}

	for i := range items.Len() {
		ck.fail(AnswersTruly, call, wrongResource(call, items.Get(i).Message().Interface(), rest[i]))
	}
}

// wrongWatch checks the first message of a watch of VMs: it has each matching VM that has changed, and no VM that does not match.
func wrongWatch(call *frontend.Call, request *blixardv1.WatchRequest) string {
	state := call.Handler.State
	delta, isKept := state.Since(request.Revision, withoutEvents)
	if isKept != (call.Err == nil) {
		return fmt.Sprint("the state has the changes: ", isKept)
	}
	answer, _ := call.Answer.(*blixardv1.WatchResponse)
	if answer.GetRevision() == 0 { // refused, or too long for one message
		return ""
	}

	matches := func(vm *logv1.VM) bool {
		return passesFilter(vm.Name, request.Name) && passesFilter(vm.Placement.GetNode(), request.Node)
	}
	changed := selectable(call, selectRecords(slices.Values(delta.VMs), request.Labels, matches))
	if len(answer.Vms) != len(changed) || answer.Revision != state.Revision() {
		return fmt.Sprintf("the watch has %d VMs at %d, want %d at %d", len(answer.Vms), answer.Revision, len(changed), state.Revision())
	}
	for _, shown := range answer.Vms {
		if why := wrongResource(call, shown, state.WithDerivedStatus(state.VM(shown.Name))); why != "" {
			return why
		}
	}

	for _, removed := range delta.Removed {
		isWatched := request.Revision != 0 && removed.Kind == logv1.Kind_KIND_VM && passesFilter(removed.Name, request.Name)
		if isWatched && !slices.ContainsFunc(answer.Removed, func(r *blixardv1.Removal) bool { return r.Uid == removed.Uid }) {
			return "the watch lacks the removal of " + removed.Name
		}
	}
	return ""
}

// wrongWait checks that a wait succeeds only for a VM that has the condition.
func wrongWait(call *frontend.Call, request *blixardv1.WaitVMRequest) string {
	state := call.Handler.State
	vm := state.VM(request.Name)
	if call.Err != nil {
		return ""
	}

	isGone := vm == nil || !passesFilter(vm.Uid, request.Uid)
	if isGone != (request.Condition == blixardv1.VMCondition_VM_CONDITION_DELETED) {
		return fmt.Sprint("the wait succeeds, and the VM is gone: ", isGone)
	}
	if isGone {
		return ""
	}

	vm = state.WithDerivedStatus(vm)
	phase := vm.Status.GetPhase()
	isWrong := map[blixardv1.VMCondition]bool{
		blixardv1.VMCondition_VM_CONDITION_RUNNING: isOneOf(phase, logv1.Phase_PHASE_PENDING, logv1.Phase_PHASE_UNREACHABLE),
		blixardv1.VMCondition_VM_CONDITION_STOPPED: isOneOf(phase, logv1.Phase_PHASE_RUNNING, logv1.Phase_PHASE_PAUSED),
	}
	if isWrong[request.Condition] {
		return fmt.Sprint("the wait succeeds in ", phase)
	}
	return wrongResource(call, call.Answer, vm)
}

// wrongGenerations checks that a list has each spec of a VM, the newest first.
func wrongGenerations(call *frontend.Call) string {
	one := call.Handler.VMDetails
	answer, _ := call.Answer.(*blixardv1.ListVMGenerationsResponse)
	var got, want []uint32
	for _, generation := range answer.GetGenerations() {
		got = append(got, generation.Generation)
	}

	if one.VM != nil {
		want = append(want, one.VM.SpecGeneration)
	}
	for _, old := range slices.Backward(one.History) {
		want = append(want, old.SpecGeneration)
	}
	if !slices.Equal(got, want) {
		return fmt.Sprintf("the generations are %v, want %v", got, want)
	}
	return ""
}
