package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client/public"
	"github.com/blixard/blixard/sim/world/frontend"
	"github.com/blixard/blixard/vmm/bootspec"
)

// derivedFields are the public fields that are not a plain copy of their namesake in a record.
var derivedFields = map[string]bool{
	"VMStatus.phase": true, "VMStatus.reason": true, "VMStatus.exit_code": true, "VMStatus.last_failure": true, "VMStatus.boot": true,
	"VMStatus.health": true, "VolumeSpec.copies": true, "NodeSpec.demoted": true, "Node.labels": true,
}

// partlyHiddenFields differ from their records for a caller that gets a resource reduced, and so do annotations and a project's labels.
var partlyHiddenFields = []string{"VM.effective_spec", "SnapshotSpec.vm_spec", "ContainerConfig.env"}

// isPlaceholder reports whether a text or a list is hidden as a whole.
func isPlaceholder(shown protoreflect.Value) bool {
	if list, isList := shown.Interface().(protoreflect.List); isList && list.Len() == 1 {
		shown = list.Get(0)
	}
	text, _ := shown.Interface().(string)
	return text == hiddenText
}

// A comparison finds the first difference between a resource in an answer and its record.
type comparison struct {
	state          *cluster.State // that the handler has read last; may be nil
	hidesVariables bool
	staleAt        string // the name of the server that has answered a stale read, or ""
	difference     string
}

// wrongResource describes how a resource in the answer to a call differs from its record, or returns "".
func wrongResource(call *frontend.Call, shown, stored proto.Message) string {
	role := principalOf(call).Role
	c := &comparison{state: call.Handler.State, hidesVariables: hidesVariables(role, stored) || isShownGuarded(call, shown)}
	if holder, ok := stored.(interface{ GetSpec() *blixardv1.VMSpec }); ok && hidesVariables(role, holder.GetSpec()) {
		c.hidesVariables = true
	}
	if options, ok := call.Request.(interface{ GetStale() bool }); ok && options.GetStale() {
		c.staleAt = call.Status.Identity.Name
	}
	if container := call.Meant.GetPower().GetContainer(); container != "" {
		expectField(c, "name", shown.(*blixardv1.VM).Name, stored.(*logv1.VM).Name+"/"+container)
		return c.difference
	}

	c.namesakes(shown, stored)
	if tagged, ok := stored.(listedRecord); ok {
		c.namesakes(shown, tagged.GetTags())
		c.keysOfTags(shown, tagged.GetTags())
	}

	switch shown := shown.(type) {
	case *blixardv1.VM:
		c.vm(shown, stored.(*logv1.VM))
	case *blixardv1.Volume:
		c.volume(shown, stored.(*logv1.ClusterVolume))
	case *blixardv1.Node:
		c.node(shown, stored.(*logv1.Node))
	case *blixardv1.Snapshot:
		c.namesakes(shown.Spec, stored)
		c.namesakes(shown.Status, stored)
	case *blixardv1.Image:
		c.namesakes(shown.Spec, stored)
		c.namesakes(shown.Status, stored)
	case *blixardv1.Address:
		expectField(c, "node", shown.Status.GetNode(), c.state.Node(stored.(*logv1.FloatingAddress).NodeId).GetName())
	case *blixardv1.Secret:
		expectField(c, "the value", string(shown.Spec.GetValue()), "")
	case *blixardv1.Token:
		expectField(c, "the presence of the secret", shown.Secret != "", call.Meant.GetCreateToken() != nil)
	}
	return c.difference
}

func expectField[T comparable](c *comparison, field string, got, want T) {
	if got != want && c.difference == "" {
		c.difference = fmt.Sprintf("%s is %v, want %v", field, got, want)
	}
}

// namesakes compares the fields that both messages have. Records have codes in place of sentences, so messages are left out.
//
// In a reduced resource, any text except its name and uid may be hidden. findLeak covers the texts that must be.
func (c *comparison) namesakes(shown, stored proto.Message) {
	c.difference = cmp.Or(c.difference, public.Difference(shown, stored, func(field string, value protoreflect.Value) bool {
		isUnlistedTag := strings.HasSuffix(field, ".annotations") || (strings.HasSuffix(field, ".labels") && isOfProject(shown))
		isIdentity := strings.HasSuffix(field, ".name") || strings.HasSuffix(field, ".uid")
		isHiddenWhole := !isIdentity && isPlaceholder(value)
		isHidden := c.hidesVariables && (isHiddenWhole || isUnlistedTag || slices.Contains(partlyHiddenFields, field))
		return isHidden || derivedFields[field] || strings.HasSuffix(field, "message")
	}))
}

// keysOfTags compares the keys of labels and annotations, which each caller reads.
func (c *comparison) keysOfTags(shown proto.Message, stored *logv1.Tags) {
	keys := func(tags map[string]string) string { return strings.Join(slices.Sorted(maps.Keys(tags)), " ") }
	if holder, ok := shown.(interface{ GetAnnotations() map[string]string }); ok {
		expectField(c, "the keys of annotations", keys(holder.GetAnnotations()), keys(stored.GetAnnotations()))
	}
	if holder, ok := shown.(interface{ GetLabels() map[string]string }); ok && isOfProject(shown) {
		expectField(c, "the keys of labels", keys(holder.GetLabels()), keys(stored.GetLabels()))
	}
}

func (c *comparison) vm(shown *blixardv1.VM, vm *logv1.VM) {
	if !c.hidesVariables {
		expectField(c, "the equality of spec with the written one", logv1.Equal(shown.Spec, record.WrittenSpec(vm)), true)
	}

	desired := blixardv1.DesiredState_DESIRED_STATE_STOPPED
	switch {
	case vm.Deleting:
		desired = blixardv1.DesiredState_DESIRED_STATE_DELETED
	case vm.Run && vm.Paused:
		desired = blixardv1.DesiredState_DESIRED_STATE_PAUSED
	case vm.Run:
		desired = blixardv1.DesiredState_DESIRED_STATE_RUNNING
	}
	expectField(c, "desired_state", shown.DesiredState, desired)

	status := shown.Status
	expectField(c, "node", status.Node, vm.Placement.GetNode())
	c.namesakes(status.Migration, vm.Migration)
	for i, nic := range status.Interfaces {
		c.namesakes(nic, vm.Attachments[i])
	}
	expectField(c, "health", status.Health.String(), healthToShow(shown, vm).String())
	if status.ExitCode != nil {
		expectField(c, "exit_code", *status.ExitCode, vm.Status.GetExitCode())
	}
	if vm.Placement != nil && vm.Status.GetAssignmentRevision() < vm.AssignmentRevision {
		expectField(c, "that observed_revision has the last request", status.ObservedRevision >= vm.AssignmentRevision, false)
	}

	// A clean exit is not shown as a failure. A stale read also shows what the server's own host has suspended.
	phase := vm.Status.GetPhase()
	restarts := phase == logv1.Phase_PHASE_FAILED && vm.Status.ExitCode == 0 && status.Phase == blixardv1.VMPhase_VM_PHASE_PENDING
	isSuspended := status.Phase == blixardv1.VMPhase_VM_PHASE_UNREACHABLE && status.Reason == string(vocab.Suspended)
	isSuspendedHere := isSuspended && status.Node == c.staleAt
	if !restarts && !isSuspendedHere {
		expectField(c, "phase", status.Phase.String(), "VM_"+phase.String())
	}
}

// healthToShow returns the health of a VM. A running pod has the worst among its own, and that of the containers that should run.
func healthToShow(shown *blixardv1.VM, vm *logv1.VM) logv1.HealthState {
	if !bootspec.IsPod(vm.Spec) || vm.Status.GetPhase() != logv1.Phase_PHASE_RUNNING {
		return vm.Status.GetHealth()
	}

	const (
		unhealthy = logv1.HealthState_HEALTH_STATE_UNHEALTHY
		unknown   = logv1.HealthState_HEALTH_STATE_UNKNOWN
		healthy   = logv1.HealthState_HEALTH_STATE_HEALTHY
	)
	occurs := map[logv1.HealthState]bool{vm.Status.Health: true}
	for i, container := range record.Containers(vm) {
		switch {
		case record.IsStoppedOrCompleted(container):
		case container.Status.GetPhase() == logv1.Phase_PHASE_RUNNING:
			occurs[container.Status.Health] = true
		case shown.Containers[i].Status.Phase == blixardv1.VMPhase_VM_PHASE_FAILED:
			occurs[unhealthy] = true
		default:
			occurs[unknown] = true
		}
	}

	for _, health := range []logv1.HealthState{unhealthy, unknown, healthy} {
		if occurs[health] {
			return health
		}
	}
	return logv1.HealthState_HEALTH_STATE_UNSPECIFIED
}

func (c *comparison) volume(shown *blixardv1.Volume, volume *logv1.ClusterVolume) {
	expectField(c, "copies", shown.Spec.Copies, max(volume.Spec.GetCopyCount(), 1))
	expectField(c, "node", shown.Status.Node, volume.Node)
	if volume.Replication == nil || volume.Node == "" {
		return
	}

	var got, want []string
	for _, shownCopy := range shown.Status.Replication.GetCopies() {
		if shownCopy.InSync || shownCopy.State == blixardv1.CopyState_COPY_STATE_READY {
			got = append(got, shownCopy.Node)
		}
	}
	if volume.IsCreated() && volume.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST {
		want = append(want, volume.Node)
	}
	for _, stored := range volume.Copies {
		if stored.GetMirror().IsInSync() {
			want = append(want, c.state.Node(stored.NodeId).GetName())
		}
	}
	expectField(c, "the list of in-sync copies", fmt.Sprint(got), fmt.Sprint(want))
}

func (c *comparison) node(shown *blixardv1.Node, node *logv1.Node) {
	status := shown.Status
	c.namesakes(shown.Spec, node)
	c.namesakes(status, node)
	c.namesakes(status.Capacity, node.Host.GetFacts().GetCapacity())
	expectField(c, "labels", fmt.Sprint(shown.Labels), fmt.Sprint(labelsOf(node)))
	expectField(c, "voter", status.Voter, node.Server == logv1.ServerState_SERVER_STATE_VOTER)
	expectField(c, "vm_count", status.VmCount, node.Host.GetInstances())

	responds := node.Absence == nil
	if host := node.Host; host != nil {
		responds = host.Epoch != 0 && host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE && !host.Suspect
	}
	isReady := responds && !node.Lost && node.Server != logv1.ServerState_SERVER_STATE_LEAVING
	expectField(c, "that the node is ready", status.Phase == blixardv1.NodePhase_NODE_PHASE_READY, isReady)
}
