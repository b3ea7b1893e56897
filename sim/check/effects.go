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

func (ck *effectsChecker) onEntry(w *env, n *newest.State, entry []cluster.Change) {
	idle := ck.idle
	ck.idle = !n.Meta.PlaceMore && !n.Meta.DrainMore
	cmd, resp := w.requestOf(entry)
	if cmd == nil {
		for _, c := range n.ChangedVMs {
			if c.New != nil && c.Old != nil && !logv1.Equal(userFields(c.Old), userFields(c.New)) {
				w.FailRun("a VM changes only on request", "index %d: %s had %v, and has %v", n.Index, c.Name, userFields(c.Old), userFields(c.New))
			}
		}
		return
	}
	w.checks["effects"]++
	name := client.OpName(cmd)
	if resp.Error == nil && !isDryRun(cmd) {
		if !hasRequestedValues(cmd, resp) {
			w.FailRun(hasEffect, "index %d: %s %v returns %v", n.Index, name, cmd, resp)
		}
		op := cmd.GetAnnounce()
		a := resp.GetArtifact()
		if op != nil && !op.Gone && IsCollectable(a) && a.UnusedSince < n.Meta.LoggedTime {
			w.FailRun(hasEffect, "index %d: the upload of the unused file %.8s has not restarted its hour", n.Index, a.Digest)
		}
		if why := tagsMismatch(cmd, resp); why != "" {
			w.FailRun(hasEffect, "index %d: after %s, %s", n.Index, name, why)
		}
		return
	}
	if refusesPlainVM(n, cmd, resp.Error) || idle && refusesPossibleStart(n, cmd, resp.Error) {
		w.FailRun(hasEffect, "index %d: %s %v returns %v", n.Index, name, cmd, resp.Error)
	}
	for i := range entry {
		switch entry[i].Record.(type) {
		case cluster.Resource, *logv1.FloatingAddress, *logv1.Secret, *logv1.Event, *logv1.Removed, *logv1.User, *logv1.Token, *logv1.Session:
			if idle {
				w.FailRun(noEffect, "index %d: %s returns the error %v, and changes %q", n.Index, name, resp.Error, entry[i].Key)
			}
		}
	}
}

// userFields returns the part of a VM that no host and no leader may change. The addresses that
// only an earlier spec needs are left out.
func userFields(vm *logv1.VM) *logv1.VM {
	return &logv1.VM{
		Uid: vm.Uid, SpecGeneration: vm.SpecGeneration, RunGeneration: vm.RunGeneration, Pins: vm.Pins, Tags: vm.Tags,
		Attachments: vm.Attachments[:min(len(vm.Attachments), len(vm.Spec.NetworkInterfaces()))],
	}
}

// requestOf returns the client's request that an entry has answered for the first time, or nil.
func (w *env) requestOf(entry []cluster.Change) (*logv1.Command, *logv1.Response) {
	for i := range entry {
		if r, ok := entry[i].Record.(*logv1.DedupeRecord); ok && r.Index == entry[i].Index {
			cmd := w.access.commands[r.Key]
			return cmd, record.AnswerOf(r, cmd)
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
func refusesPlainVM(n *newest.State, cmd *logv1.Command, err *logv1.Error) bool {
	op := cmd.GetUpdateVm()
	spec := n.VMs[op.GetName()].GetSpec()
	return op != nil && excludesCopies(err) && max(op.Spec.GetCopies(), spec.GetCopies()) <= 1 &&
		len(op.Spec.GetVolumes())+len(spec.GetVolumes()) == 0
}

// hasRequestedValues reports whether the result of an accepted command is what its client asked for.
func hasRequestedValues(cmd *logv1.Command, resp *logv1.Response) bool {
	vm := resp.GetVm()
	node := resp.GetNode()
	volume := resp.GetVolume()
	switch op := newest.OpOf(cmd).(type) {
	case *logv1.CreateVMOp:
		return vm.Run != op.Stopped && vm.SpecGeneration == 1 && logv1.Equal(vm.WrittenSpec, op.Spec) &&
			strings.HasPrefix(vm.Name, cmp.Or(op.Name, op.NamePrefix))
	case *logv1.UpdateVMOp:
		return vm.Name == op.Name && vm.Uid == cmp.Or(op.Uid, vm.Uid) && !vm.Deleting
	case *logv1.DeleteVMOp:
		return vm.Deleting && !vm.Run && vm.Uid == cmp.Or(op.Uid, vm.Uid) && (vm.DeleteVolumes || !op.Volumes)
	case *logv1.PowerOp:
		return vm.Run == op.Run && !(vm.Paused && (op.Restart || !op.Run))
	case *logv1.PauseOp:
		return vm.Paused == op.Paused
	case *logv1.MigrateVMOp:
		m := vm.Migration
		return m.Offline == op.Offline && m.From != op.To && (m.Other == nil || m.To == cmp.Or(op.To, m.To))
	case *logv1.CordonOp:
		if op.Cordoned {
			return node.Cordoned
		}
		return !node.Cordoned && node.Drain == nil
	case *logv1.DrainOp:
		return node.Cordoned && node.Drain != nil
	case *logv1.CreateVolumeOp:
		return volume.Name == op.Name && volume.Spec.SizeMib == op.Spec.GetSizeMib() && volume.Spec.Copies == op.Spec.GetCopies() &&
			volume.Node == cmp.Or(op.Host, volume.Node) && volume.OvercommitMilli >= 1000
	case *logv1.SetCopiesOp:
		return max(volume.Spec.Copies, 1) == max(op.Copies, 1)
	case *logv1.GrowVolumeOp:
		return volume.Spec.SizeMib == op.SizeMib
	case *logv1.CreateNetworkOp:
		return resp.GetNetwork().Name == op.Name && resp.GetNetwork().Spec.Cidr == cmp.Or(op.Spec.GetCidr(), resp.GetNetwork().Spec.Cidr) &&
			resp.GetNetwork().Spec.Bridge == op.Spec.GetBridge() && resp.GetNetwork().Spec.Internal == op.Spec.GetInternal()
	case *logv1.AllowHostPortsOp:
		return op.Remove || !slices.ContainsFunc(op.Ports, func(want *logv1.PortRange) bool {
			return !slices.ContainsFunc(resp.GetNetwork().Spec.HostPorts, func(r *logv1.PortRange) bool { return r.Port == want.Port })
		})
	case *logv1.AddFloatingAddressOp:
		return resp.GetFloatingAddress().GetAddress() == op.Address && !resp.GetFloatingAddress().Verified
	case *logv1.CreateSnapshotOp:
		return resp.GetSnapshot().Vm == op.Vm
	case *logv1.TagOp:
		return resp.GetArtifact().Name == op.Name
	case *logv1.SetSettingsOp:
		merged := logv1.Clone(resp.GetSettings())
		proto.Merge(merged, op.Settings)
		return logv1.Equal(merged, resp.GetSettings())
	}
	return true
}

// tagsMismatch describes wrong labels, annotations or a wrong change revision in a result, or
// returns "".
func tagsMismatch(cmd *logv1.Command, resp *logv1.Response) string {
	r, ok := oneofValue(resp, "result").(cluster.Resource)
	if !ok {
		return ""
	}
	c := cmd.Tags
	tags := r.GetTags()
	switch {
	case (c != nil || r.GetRevision() == resp.Revision) && r.GetChangeRevision() != resp.Revision:
		return fmt.Sprintf("the change revision is %d", r.GetChangeRevision())
	case !isPatched(tags.GetLabels(), c.GetLabels(), c.GetRemoveLabels()), !isPatched(tags.GetAnnotations(), c.GetAnnotations(), c.GetRemoveAnnotations()):
		return fmt.Sprintf("the change %v has led to %v", c, tags)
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
	return slices.Contains([]string{text.CopiesWithDevices.Name, text.CopiesWithReplace.Name, text.CopiesWithShares.Name}, err.GetReason())
}
