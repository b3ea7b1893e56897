package cluster

import (
	"cmp"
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

	stored, exists := s.records.of(key).Get(key)
	if !exists && kind == logv1.Kind_KIND_IMAGE { // the name is not a digest
		if image := s.Image(name); image != nil {
			return image
		}
	}
	found, _ := stored.msg.(Resource)
	return found
}

// checkPreconditions refuses a command whose if_uid or if_revision does not match, or whose labels
// or annotations are invalid. The operation itself reports a missing resource.
func (s *State) checkPreconditions(cmd *logv1.Command) *logv1.Response {
	kind, name := record.SubjectOf(cmd)
	resource := s.Resource(kind, name)
	var oldTags *logv1.Tags
	if resource != nil {
		if refusal := checkUnchangedSinceRead(cmd, resource, name); refusal != nil {
			return refusal
		}
		oldTags = resource.GetTags()
	}

	if cmd.GetTags() == nil {
		return nil
	}
	next := record.ApplyTags(oldTags, cmd.Tags, 0)
	if err := vmspec.ValidateLabels("labels", next.Labels); err != nil {
		return &logv1.Response{Error: err}
	}
	if err := vmspec.ValidateAnnotations("annotations", next.Annotations); err != nil {
		return &logv1.Response{Error: err}
	}
	return nil
}

// checkUnchangedSinceRead refuses a command if its resource was replaced or changed after the client had read it.
func checkUnchangedSinceRead(cmd *logv1.Command, resource Resource, name string) *logv1.Response {
	if cmd.GetIfUid() != "" && cmd.IfUid != UIDOf(resource) {
		return refuse(logv1.ErrorCode_ERROR_CODE_CONFLICT, text.UIDDiffers, name, UIDOf(resource), cmd.IfUid)
	}
	if cmd.GetIfRevision() == 0 {
		return nil
	}

	changed := resource.GetChangeRevision()
	if cmd.IfRevision < changed {
		return refuse(logv1.ErrorCode_ERROR_CODE_CONFLICT, text.RevisionDiffers, name, changed, cmd.IfRevision)
	}
	return nil
}

// recordUserChange sets the change revision, labels and annotations of the resource in resp, and
// stores it. The stored record is the starting point, because it may be newer than the one in resp.
func (tx *tx) recordUserChange(resp *logv1.Response) {
	resource := resultOf(resp)
	if resource == nil || resp.Error != nil {
		return
	}
	if tx.cmd.GetRequestId() == "" { // the command is not a user's
		return
	}

	// The result is not in the state if the command was only validated, or has deleted the resource.
	key := keyOf(resource)
	stored, _ := tx.records.of(key).Get(key)
	newest, exists := stored.msg.(Resource)
	isStored := exists && UIDOf(newest) == UIDOf(resource) && !isOnlyValidated(tx.cmd)
	if isStored {
		resource = newest
	}

	// A command that has changed nothing must not make the next conditional change fail.
	isUnchanged := resource.GetRevision() != tx.index
	isRecorded := resource.GetChangeRevision() == tx.index && resource == resultOf(resp)
	setsMetadata := tx.cmd.Tags != nil || tx.cmd.Project != ""
	if !setsMetadata && (isUnchanged || isRecorded) {
		return
	}

	tags := resource.GetTags()
	if tx.cmd.Tags != nil {
		tags = record.ApplyTags(tags, tx.cmd.Tags, tx.index)
	}
	tx.setChangedResult(resp, resource, tags)
	if isStored {
		tx.putRecord(key, resultOf(resp))
	}
}

// isOnlyValidated reports whether a command asks for its result without changing the state.
func isOnlyValidated(cmd *logv1.Command) bool {
	return cmd.GetCreateVm().GetValidateOnly() ||
		cmd.GetUpdateVm().GetValidateOnly() ||
		cmd.GetMigrateVm().GetValidateOnly()
}

// setChangedResult sets the result of resp to a copy of r, with tags and with this entry as its change revision.
// A VM or a volume without a project joins that of the command.
func (tx *tx) setChangedResult(resp *logv1.Response, r Resource, tags *logv1.Tags) {
	switch old := r.(type) {
	case *logv1.VM:
		vm := copyVM(old)
		vm.Tags = tags
		vm.Project = cmp.Or(vm.Project, tx.cmd.Project)
		vm.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Vm{Vm: vm}
	case *logv1.Node:
		changed := copyNode(old)
		changed.Tags = tags
		changed.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Node{Node: changed}
	case *logv1.ClusterVolume:
		volume := clone(old)
		volume.Tags = tags
		volume.Project = cmp.Or(volume.Project, tx.cmd.Project)
		volume.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Volume{Volume: volume}
	case *logv1.ClusterNetwork:
		changed := clone(old)
		changed.Tags = tags
		changed.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Network{Network: changed}
	case *logv1.VMSnapshot:
		snapshot := clone(old)
		snapshot.Tags = tags
		snapshot.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Snapshot{Snapshot: snapshot}
	case *logv1.ArtifactRecord:
		artifact := clone(old)
		artifact.Tags = tags
		artifact.ChangeRevision = tx.index
		resp.Result = &logv1.Response_Artifact{Artifact: artifact}
	}
}

// keyOf returns the key under which a resource is stored.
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

// patchTags only returns the resource. checkPreconditions and recordUserChange handle its labels and
// annotations, as for every operation.
func (tx *tx) patchTags(op *logv1.PatchTagsOp) *logv1.Response {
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

	// Without a revision, a replacement could undo a change that the client has not seen.
	if replaces && ifRevision == 0 {
		return nil, &logv1.Response{Error: text.Invalid("revision", text.RevisionMissing)}
	}

	return &logv1.UpdateVMOp{
		Name:           op.Name,
		Uid:            op.Uid,
		Spec:           spec,
		SpecGeneration: op.SpecGeneration,
		ValidateOnly:   op.ValidateOnly,
		Restart:        op.Restart,
		Switch:         op.Switch,
		ResolveImage:   op.ResolveImage,
		DetachPaths:    op.DetachPaths,
		ReuseOriginals: op.ReuseOriginals,

		StoppedContainers: op.StoppedContainers,
	}, nil
}

// generateName returns an unused VM name that starts with prefix.
func (tx *tx) generateName(prefix string) string {
	base := prefix + strconv.FormatUint(tx.index, 36) // digits and letters keep the name short
	name := base
	for i := 0; tx.VM(name) != nil; i++ {
		name = fmt.Sprintf("%s-%d", base, i)
	}
	return name
}
