package cluster

import (
	"fmt"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// VMs, nodes, volumes, networks, snapshots and images are resources. Each has a uid, a
// revision, labels and annotations, and each change can name the uid and the revision that
// its client has read.
//
// Hosts report all the time, so the revision of a record does not help: a change is
// refused only if a user has changed the resource since (change_revision).

// Resource is a record that users refer to by name.
type Resource interface {
	proto.Message
	GetRevision() uint64
	GetChangeRevision() uint64
	GetTags() *logv1.Tags
}

// UIDOf returns the identity of a resource, which is never used twice.
func UIDOf(r Resource) string {
	switch r := r.(type) {
	case *logv1.Node:
		return strconv.FormatUint(r.GetId(), 10)
	case *logv1.ArtifactRecord:
		return r.GetDigest()
	case interface{ GetUid() string }:
		return r.GetUid()
	}
	return ""
}

// Resource returns a resource by its name, an image also by its digest, or nil.
func (s *State) Resource(kind logv1.Kind, name string) Resource {
	key := ""
	switch kind {
	case logv1.Kind_KIND_VM:
		key = vmKey(name)
	case logv1.Kind_KIND_NODE:
		id, _ := s.idx.NodeByName.Get(name)
		key = nodeKey(id)
	case logv1.Kind_KIND_VOLUME:
		key = volumeKey(name)
	case logv1.Kind_KIND_NETWORK:
		key = networkKey(name)
	case logv1.Kind_KIND_SNAPSHOT:
		key = snapshotKey(name)
	case logv1.Kind_KIND_IMAGE:
		key = artifactKey(name)
	}

	r, ok := s.records.Get(key)
	if !ok && kind == logv1.Kind_KIND_IMAGE {
		if image := s.Image(name); image != nil {
			return image
		}
	}
	found, _ := r.msg.(Resource)
	return found
}

// checkPreconditions refuses a command whose if_uid or if_revision does not match, or whose labels
// or annotations are invalid. The operation itself reports a missing resource.
func (s *State) checkPreconditions(cmd *logv1.Command) *logv1.Response {
	kind, name := record.SubjectOf(cmd)
	r := s.Resource(kind, name)
	if r != nil && cmd.GetIfUid() != "" && cmd.GetIfUid() != UIDOf(r) {
		return refuse(logv1.ErrorCode_ERROR_CODE_CONFLICT, text.UIDDiffers, name, UIDOf(r), cmd.IfUid)
	}
	if r != nil && cmd.GetIfRevision() != 0 {
		changed := r.GetChangeRevision()
		if cmd.IfRevision < changed {
			return refuse(logv1.ErrorCode_ERROR_CODE_CONFLICT, text.RevisionDiffers, name, changed, cmd.IfRevision)
		}
	}

	if cmd.GetTags() == nil {
		return nil
	}
	var old *logv1.Tags
	if r != nil {
		old = r.GetTags()
	}
	next := record.ApplyTags(old, cmd.Tags, 0)
	if err := vmspec.ValidateLabels("labels", next.Labels); err != nil {
		return &logv1.Response{Error: err}
	}
	if err := vmspec.ValidateAnnotations("annotations", next.Annotations); err != nil {
		return &logv1.Response{Error: err}
	}
	return nil
}

// recordUserChange sets the change revision, labels and annotations of the resource in resp, and
// stores it. The stored record is the starting point, because it may be newer than the one in resp.
func (tx *tx) recordUserChange(resp *logv1.Response) {
	r := resultOf(resp)
	if r == nil || resp.Error != nil || tx.cmd.GetRequestId() == "" {
		return
	}

	onlyChecked := tx.cmd.GetCreateVm().GetValidateOnly() || tx.cmd.GetUpdateVm().GetValidateOnly() || tx.cmd.GetMigrateVm().GetValidateOnly()
	key := keyOf(r)
	stored, _ := tx.records.Get(key)
	newest, exists := stored.msg.(Resource)
	isStored := exists && !onlyChecked && UIDOf(newest) == UIDOf(r)
	if isStored {
		r = newest
	}

	isUnchanged := r.GetRevision() != tx.index
	isRecorded := r.GetChangeRevision() == tx.index && r == resultOf(resp)
	if tx.cmd.Tags == nil && (isUnchanged || isRecorded) {
		return
	}

	tags := r.GetTags()
	if tx.cmd.Tags != nil {
		tags = record.ApplyTags(tags, tx.cmd.Tags, tx.index)
	}
	tx.setChangedResult(resp, r, tags)
	if isStored {
		tx.putRecord(key, resultOf(resp))
	}
}

// setChangedResult sets the result of resp to a copy of r, with tags and with this entry as its change revision.
func (tx *tx) setChangedResult(resp *logv1.Response, r Resource, tags *logv1.Tags) {
	switch old := r.(type) {
	case *logv1.VM:
		vm := copyVM(old)
		vm.Tags = tags
		vm.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Vm{Vm: vm}
	case *logv1.Node:
		n := copyNode(old)
		n.Tags = tags
		n.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Node{Node: n}
	case *logv1.ClusterVolume:
		v := clone(old)
		v.Tags = tags
		v.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Volume{Volume: v}
	case *logv1.ClusterNetwork:
		n := clone(old)
		n.Tags = tags
		n.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Network{Network: n}
	case *logv1.VMSnapshot:
		p := clone(old)
		p.Tags = tags
		p.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Snapshot{Snapshot: p}
	case *logv1.ArtifactRecord:
		a := clone(old)
		a.Tags = tags
		a.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Artifact{Artifact: a}
	}
}

func keyOf(r Resource) string {
	switch r := r.(type) {
	case *logv1.VM:
		return vmKey(r.Name)
	case *logv1.Node:
		return nodeKey(r.Id)
	case *logv1.ClusterVolume:
		return volumeKey(r.Name)
	case *logv1.ClusterNetwork:
		return networkKey(r.Name)
	case *logv1.VMSnapshot:
		return snapshotKey(r.Name)
	case *logv1.ArtifactRecord:
		return artifactKey(r.Digest)
	}
	return ""
}

// resultOf returns the resource in an answer, or nil.
func resultOf(resp *logv1.Response) Resource {
	switch r := resp.GetResult().(type) {
	case *logv1.Response_Vm:
		return r.Vm
	case *logv1.Response_Node:
		return r.Node
	case *logv1.Response_Volume:
		return r.Volume
	case *logv1.Response_Network:
		return r.Network
	case *logv1.Response_Snapshot:
		return r.Snapshot
	case *logv1.Response_Artifact:
		return r.Artifact
	}
	return nil
}

// tagOnly only returns the resource. checkPreconditions and recordUserChange handle its labels and
// annotations, as for every operation.
func (tx *tx) tagOnly(op *logv1.TagOnlyOp) *logv1.Response {
	switch r := tx.Resource(op.GetKind(), op.GetName()).(type) {
	case *logv1.VM:
		return vmResponse(r)
	case *logv1.Node:
		return nodeResponse(r)
	case *logv1.ClusterVolume:
		return volumeResponse(r)
	case *logv1.ClusterNetwork:
		return networkResponse(r)
	case *logv1.VMSnapshot:
		return snapshotResponse(r)
	case *logv1.ArtifactRecord:
		return artifactResponse(r)
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NotFound, op.GetName())
}

// mergeUpdate converts an update of some fields into an update of the whole spec.
func (s *State) mergeUpdate(op *logv1.UpdateVMOp, ifRevision uint64) (*logv1.UpdateVMOp, *logv1.Response) {
	vm := s.VM(op.Name)
	if vm == nil {
		return nil, noVM(op.Name)
	}

	old := record.WrittenSpec(vm)
	spec, replaces, err := vmspec.Merge(old, op.Spec, op.Fields)
	if err != nil {
		return nil, &logv1.Response{Error: err}
	}
	if replaces && ifRevision == 0 {
		return nil, &logv1.Response{Error: text.Invalid("revision", text.RevisionMissing)}
	}

	return &logv1.UpdateVMOp{
		Name: op.Name, Spec: spec, ValidateOnly: op.ValidateOnly, Restart: op.Restart, Uid: op.Uid, SpecGeneration: op.SpecGeneration,
		ResolveImage: op.ResolveImage, DetachPaths: op.DetachPaths,
	}, nil
}

// generateName returns an unused VM name that starts with prefix.
func (tx *tx) generateName(prefix string) string {
	name := prefix + strconv.FormatUint(tx.index, 36)
	for n := 0; tx.VM(name) != nil; n++ {
		name = fmt.Sprintf("%s%s-%d", prefix, strconv.FormatUint(tx.index, 36), n)
	}
	return name
}
