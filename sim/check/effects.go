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
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// effectsChecker compares each request with what its entry has changed:
//   - A refused request and a dry run change no resource, and leave no event.
//   - The result of an accepted request has the requested values, labels and annotations.
//   - A request that changes a resource advances its change revision.
//   - The spec, pins and addresses of a VM change only on request.
//
// The checker covers all clients, including the explorers, for which no sequential model exists.
type effectsChecker struct {
	// idle is set if the previous entry left no placements or drains for the next one to continue.
	idle bool
}

const (
	noEffect  = "a refusal or a dry run changes nothing"
	hasEffect = "a request has its effect"
)

func (ck *effectsChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	w.onGap(func(*cluster.State) { ck.idle = false })
}

func (ck *effectsChecker) onEntry(w *env, latest *newest.State, entry []cluster.Change) {
	wasIdle := ck.idle
	ck.idle = !latest.Meta.PlaceMore && !latest.Meta.DrainMore

	cmd, resp := w.requestOf(entry)
	if cmd == nil {
		checkUserFieldsKept(w, latest)
		return
	}

	w.checks["effects"]++
	if resp.Error == nil && !isDryRun(cmd) {
		checkEffect(w, latest, cmd, resp)
		return
	}

	name := client.OpName(cmd)
	if refusesPlainVM(latest, cmd, resp.Error) || (wasIdle && refusesPossibleStart(latest, cmd, resp.Error)) {
		w.FailRun(hasEffect, "index %d: %s %v returns %v", latest.Index, name, cmd, resp.Error)
	}

	// Any entry continues the placements and drains that the previous one has left, and so changes records.
	if !wasIdle {
		return
	}
	for i := range entry {
		// The decisions checker accepts such an event only after the failpoint DecisionPanics.
		if event, _ := entry[i].Record.(*logv1.Event); vocab.TypeOf(event) == vocab.EventDecisionFailed {
			continue
		}

		switch entry[i].Record.(type) {
		case cluster.Resource, *logv1.FloatingAddress, *logv1.Secret, *logv1.Event,
			*logv1.Removed, *logv1.User, *logv1.Token, *logv1.Session:
			w.FailRun(noEffect, "index %d: %s returns the error %v, and changes %q", latest.Index, name, resp.Error, entry[i].Key)
		}
	}
}

// checkUserFieldsKept checks an entry without a request.
func checkUserFieldsKept(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		if change.Old == nil || change.New == nil {
			continue
		}

		before := userFields(change.Old)
		after := userFields(change.New)
		if !logv1.Equal(before, after) {
			w.FailRun("a VM changes only on request", "index %d: %s had %v, and has %v", latest.Index, change.Name, before, after)
		}
	}
}

// checkEffect checks the result of an accepted request.
func checkEffect(w *env, latest *newest.State, cmd *logv1.Command, resp *logv1.Response) {
	name := client.OpName(cmd)
	if !hasRequestedValues(cmd, resp) {
		w.FailRun(hasEffect, "index %d: %s %v returns %v", latest.Index, name, cmd, resp)
	}

	isUpload := cmd.GetAnnounceArtifact() != nil && !cmd.GetAnnounceArtifact().Gone
	artifact := resp.GetArtifact()
	isUnused := func() bool { return IsCollectable(artifact) || (IsOfDeploys(artifact) && artifact.References == 0) }
	if isUpload && isUnused() && artifact.UnusedSince < latest.Meta.LoggedTime {
		w.FailRun(hasEffect, "index %d: the upload of the unused file %.8s has not restarted its hour", latest.Index, artifact.Digest)
	}

	if why := wrongTags(cmd, resp); why != "" {
		w.FailRun(hasEffect, "index %d: after %s, %s", latest.Index, name, why)
	}
}

// userFields returns the part of a VM that no host and no leader may change. The addresses that
// only an earlier spec needs are left out.
func userFields(vm *logv1.VM) *logv1.VM {
	interfaces := min(len(vm.Attachments), len(vm.Spec.NetworkInterfaces()))
	return &logv1.VM{
		Uid:            vm.Uid,
		SpecGeneration: vm.SpecGeneration,
		RunGeneration:  vm.RunGeneration,
		Pins:           vm.Pins,
		Tags:           vm.Tags,
		Attachments:    vm.Attachments[:interfaces],
	}
}

// requestOf returns the client's request that an entry has answered for the first time, or nil.
func (w *env) requestOf(entry []cluster.Change) (*logv1.Command, *logv1.Response) {
	for i := range entry {
		if answer := newAnswerIn(&entry[i]); answer != nil {
			cmd := w.access.commands[answer.Key]
			return cmd, record.AnswerOf(answer, cmd)
		}
	}
	return nil, nil
}

// isDryRun reports whether the operation of a command has validate_only set.
func isDryRun(cmd *logv1.Command) bool {
	op, ok := newest.OpOf(cmd).(interface{ GetValidateOnly() bool })
	return ok && op.GetValidateOnly()
}

// oneofValue returns the message in a oneof, or nil.
func oneofValue(of proto.Message, name protoreflect.Name) proto.Message {
	m := of.ProtoReflect()
	f := m.WhichOneof(m.Descriptor().Oneofs().ByName(name))
	if f == nil {
		return nil
	}
	return m.Get(f).Message().Interface()
}

// refusesPlainVM reports whether an update is refused because of copies that neither it nor its VM has.
func refusesPlainVM(latest *newest.State, cmd *logv1.Command, err *logv1.Error) bool {
	op := cmd.GetUpdateVm()
	if op == nil || !excludesCopies(err) {
		return false
	}

	current := latest.VMs[op.Name].GetSpec()
	hasCopies := op.Spec.GetCopies() > 1 || current.GetCopies() > 1
	hasVolumes := len(op.Spec.GetVolumes()) > 0 || len(current.GetVolumes()) > 0 // a volume may have copies
	return !hasCopies && !hasVolumes
}

// isAsRequested reports whether a result has the requested value, or the request has left the field unset.
func isAsRequested[T comparable](got, requested T) bool {
	var unset T
	return requested == unset || got == requested
}

// hasRequestedValues reports whether the result of an accepted command is what its client asked for.
func hasRequestedValues(cmd *logv1.Command, resp *logv1.Response) bool {
	vm := resp.GetVm()
	node := resp.GetNode()
	volume := resp.GetVolume()
	network := resp.GetNetwork()

	switch op := newest.OpOf(cmd).(type) {
	case *logv1.CreateVMOp:
		hasName := strings.HasPrefix(vm.Name, cmp.Or(op.Name, op.NamePrefix))
		hasSpec := vm.SpecGeneration == 1 && logv1.Equal(vm.WrittenSpec, op.Spec)
		return hasName && hasSpec && vm.Run == !op.Stopped
	case *logv1.UpdateVMOp:
		return vm.Name == op.Name && isAsRequested(vm.Uid, op.Uid) && !vm.Deleting
	case *logv1.DeleteVMOp:
		isDeleted := vm.Deleting && !vm.Run
		return isDeleted && isAsRequested(vm.Uid, op.Uid) && isAsRequested(vm.DeleteVolumes, op.Volumes)
	case *logv1.PowerOp:
		if op.Container != "" {
			return hasContainerPower(vm, op)
		}
		keepsPause := op.Run && !op.Restart // only a plain start does
		return vm.Run == op.Run && (keepsPause || !vm.Paused || vm.Deleting)
	case *logv1.PauseOp:
		return vm.Paused == op.Paused
	case *logv1.MigrateVMOp:
		migration := vm.Migration
		hasTarget := migration.Other == nil || isAsRequested(migration.To, op.To)
		return migration.Offline == op.Offline && migration.From != op.To && hasTarget

	case *logv1.CordonOp:
		if op.Cordoned {
			return node.Cordoned
		}
		return !node.Cordoned && node.Drain == nil
	case *logv1.AcceptAddressesOp:
		return !slices.ContainsFunc(op.Addresses, func(address string) bool { return slices.Contains(node.UnacceptedAddresses, address) })
	case *logv1.DrainOp:
		return node.Cordoned && node.Drain != nil && node.Drain.LiveOnly == op.LiveOnly

	case *logv1.CreateVolumeOp:
		return volume.Name == op.Name &&
			volume.Spec.SizeMib == op.Spec.GetSizeMib() &&
			volume.Spec.CopyCount == op.Spec.GetCopyCount() &&
			isAsRequested(volume.Node, op.Host) &&
			volume.OvercommitMilli >= 1000
	case *logv1.SetCopyCountOp:
		return max(volume.Spec.CopyCount, 1) == max(op.CopyCount, 1) // 0 means one copy
	case *logv1.SetVolumeBackupOp:
		return volume.Spec.Backup == op.Backup
	case *logv1.GrowVolumeOp:
		return volume.Spec.SizeMib == op.SizeMib

	case *logv1.CreateNetworkOp:
		return network.Name == op.Name &&
			isAsRequested(network.Spec.Cidr, op.Spec.GetCidr()) &&
			network.Spec.Bridge == op.Spec.GetBridge() &&
			network.Spec.Ipv6 == op.Spec.GetIpv6() &&
			network.Spec.Internal == op.Spec.GetInternal()
	case *logv1.AllowHostPortsOp:
		return op.Remove || allowsHostPorts(network, op.Ports)
	case *logv1.AddFloatingAddressOp:
		address := resp.GetFloatingAddress()
		return address.GetAddress() == op.Address && address.Service == op.Service && !address.Verified
	case *logv1.UpdateFloatingAddressOp:
		address := resp.GetFloatingAddress()
		return address.GetAddress() == op.Address && address.Service == op.Service

	case *logv1.CreateSnapshotOp:
		return resp.GetSnapshot().Vm == op.Vm
	case *logv1.TagImageOp:
		return resp.GetArtifact().Name == op.Name
	case *logv1.SetSettingsOp: // the result has the settings if merging them again changes nothing
		merged := proto.CloneOf(resp.GetSettings())
		proto.Merge(merged, op.Settings)
		return logv1.Equal(merged, resp.GetSettings())
	}
	return true
}

// allowsHostPorts reports whether a network has a range that begins at the first port of each given range.
func allowsHostPorts(network *logv1.ClusterNetwork, ranges []*logv1.PortRange) bool {
	for _, want := range ranges {
		if !slices.ContainsFunc(network.Spec.HostPorts, func(r *logv1.PortRange) bool { return r.Port == want.Port }) {
			return false
		}
	}
	return true
}

// wrongTags describes wrong labels, annotations or a wrong change revision in a result, or
// returns "".
func wrongTags(cmd *logv1.Command, resp *logv1.Response) string {
	result, ok := oneofValue(resp, "result").(cluster.Resource)
	if !ok {
		return ""
	}

	change := cmd.Tags
	isChanged := change != nil || result.GetRevision() == resp.Revision
	if isChanged && result.GetChangeRevision() != resp.Revision {
		return fmt.Sprintf("the change revision is %d", result.GetChangeRevision())
	}

	tags := result.GetTags()
	hasLabels := isPatched(tags.GetLabels(), change.GetLabels(), change.GetRemoveLabels())
	hasAnnotations := isPatched(tags.GetAnnotations(), change.GetAnnotations(), change.GetRemoveAnnotations())
	if !hasLabels || !hasAnnotations {
		return fmt.Sprintf("the change %v has led to %v", change, tags)
	}
	return ""
}

// isPatched reports whether m has all values of set, and no other key of removed.
func isPatched(m, set map[string]string, removed []string) bool {
	want := map[string]string{}
	maps.Copy(want, m)
	for _, key := range removed {
		delete(want, key)
	}
	maps.Copy(want, set)
	return maps.Equal(m, want)
}

// excludesCopies reports whether a spec was refused for a feature that a VM with copies can't have.
func excludesCopies(err *logv1.Error) bool {
	return isOneOf(err.GetReason(), text.CopiesWithDevices.Name, text.CopiesWithReplace.Name,
		text.CopiesWithLiveShare.Name, text.CopiesOfShare.Name, text.CopiesOfHostData.Name)
}
