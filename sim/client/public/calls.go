package public

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/frontend"
	"github.com/blixard/blixard/sim/world/newest"
)

// implied has the fields that a call expresses without a counterpart: by its method, or as requestFor arranges.
var implied = map[string]bool{
	"PowerOp.run": true, "PowerOp.restart": true, "PowerOp.container": true, "PauseOp.paused": true,
	"UpdateVMOp.merge": true, "UpdateVMOp.fields": true, "PatchTagsOp.kind": true,
	"GrowVolumeOp.size_mib": true, "SetCopyCountOp.copy_count": true, "SetVolumeBackupOp.backup": true,
	"CordonOp.cordoned": true, "SetVoterOp.vote": true, "SessionOp.end": true,
	"PutSecretOp.encrypted": true, "SetKernelOp.kernel": true, "ConfirmOldOffOp.node_ids": true,
	"VolumeChoice.node_id": true, "VolumeChoice.uid": true, "VolumeChoice.copy_id": true,
}

// CallFor returns the call that comes closest to a command, or nil if the operation has no handler that runs here.
// Call.Meant is the part of the command that the call expresses, and isComplete reports whether that is all of it.
func CallFor(cmd *logv1.Command) (call *frontend.Call, isComplete bool) {
	whole := Normalize(cmd)
	meant := proto.CloneOf(whole)
	op := newest.OpOf(meant)
	request := requestFor(op)
	if request == nil {
		return nil, false
	}

	envelope := &logv1.Command{RequestId: cmd.RequestId, IfUid: meant.IfUid, IfRevision: meant.IfRevision, Session: meant.Session, Project: meant.Project}
	fill(request.ProtoReflect(), envelope.ProtoReflect())
	fill(request.ProtoReflect(), op.ProtoReflect())
	addCompoundNames(request, op)
	envelope.Tags = addTags(request, meant)
	envelope.Op = meant.Op
	envelope.IfSession = meant.IfSession

	call = &frontend.Call{Credential: cmd.Credential, Request: request, Meant: envelope}
	return call, logv1.Equal(Normalize(envelope), whole)
}

// Normalize returns a copy of what a command asks for, without its sender and without the values that a server chooses.
// Of several ways to ask for the same, the result has one.
func Normalize(cmd *logv1.Command) *logv1.Command {
	essence := proto.CloneOf(cmd)
	essence.RequestId = ""
	essence.Principal = ""
	essence.Credential = nil
	essence.PayloadHash = nil

	if tags := essence.Tags; tags != nil {
		tags.RemoveLabels = withoutKeysOf(tags.Labels, tags.RemoveLabels)
		tags.RemoveAnnotations = withoutKeysOf(tags.Annotations, tags.RemoveAnnotations)
		if proto.Size(tags) == 0 {
			essence.Tags = nil
		}
	}

	switch op := newest.OpOf(essence).(type) {
	case *logv1.CreateTokenOp:
		op.Hash = ""
	case *logv1.ConfirmOffOp:
		op.Epoch = 0
	case *logv1.ConfirmOldOffOp:
		slices.Sort(op.NodeIds)
	case *logv1.TagImageOp:
		essence.IfUid = op.Digest
	case *logv1.UpdateVMOp:
		if !op.Merge && essence.IfRevision != 0 {
			op.Merge = true
			op.Fields = []string{"*"}
		}
	}
	return essence
}

// withoutKeysOf drops the removals of tags that are set again.
func withoutKeysOf(set map[string]string, removed []string) []string {
	return slices.DeleteFunc(removed, func(key string) bool {
		_, isSet := set[key]
		return isSet
	})
}

// requestFor returns a request with the implied fields of an operation, or nil. It changes the values that no request expresses.
func requestFor(op proto.Message) proto.Message {
	return cmp.Or(vmRequestFor(op), storageRequestFor(op), networkRequestFor(op), clusterRequestFor(op), accessRequestFor(op))
}

func either(isFirst bool, first, second proto.Message) proto.Message {
	if isFirst {
		return first
	}
	return second
}

func vmRequestFor(op proto.Message) proto.Message {
	switch op := op.(type) {
	case *logv1.CreateVMOp:
		return &blixardv1.CreateVMRequest{}
	case *logv1.UpdateVMOp:
		op.Merge = true
		op.Spec = cmp.Or(op.Spec, &blixardv1.VMSpec{})
		request := &blixardv1.UpdateVMRequest{}
		for _, field := range op.Fields {
			request.UpdateMask = append(request.UpdateMask, maskPath("spec", field))
		}
		return request
	case *logv1.DeleteVMOp:
		return &blixardv1.DeleteVMRequest{}
	case *logv1.PowerOp:
		if !op.Run {
			op.Restart = false
			return &blixardv1.StopVMRequest{}
		}
		return either(op.Restart, &blixardv1.RestartVMRequest{}, &blixardv1.StartVMRequest{})
	case *logv1.PauseOp:
		return either(op.Paused, &blixardv1.PauseVMRequest{}, &blixardv1.ResumeVMRequest{})
	case *logv1.RollbackVMOp:
		return &blixardv1.RollbackVMRequest{}
	case *logv1.BuildVMOp:
		return &blixardv1.BuildVMRequest{}
	case *logv1.MigrateVMOp:
		return &blixardv1.MigrateVMRequest{}
	case *logv1.CancelMigrationOp:
		return &blixardv1.CancelVMMigrationRequest{}
	case *logv1.PatchTagsOp:
		return map[logv1.Kind]proto.Message{
			logv1.Kind_KIND_VM:       &blixardv1.UpdateVMRequest{},
			logv1.Kind_KIND_NODE:     &blixardv1.UpdateNodeRequest{},
			logv1.Kind_KIND_VOLUME:   &blixardv1.UpdateVolumeRequest{},
			logv1.Kind_KIND_NETWORK:  &blixardv1.UpdateNetworkRequest{},
			logv1.Kind_KIND_SNAPSHOT: &blixardv1.UpdateSnapshotRequest{},
		}[op.Kind]
	}
	return nil
}

func storageRequestFor(op proto.Message) proto.Message {
	switch op := op.(type) {
	case *logv1.CreateVolumeOp:
		return &blixardv1.CreateVolumeRequest{}
	case *logv1.GrowVolumeOp:
		return &blixardv1.UpdateVolumeRequest{Spec: &blixardv1.VolumeSpec{SizeBytes: op.SizeMib << 20}, UpdateMask: []string{"spec.size_bytes"}}
	case *logv1.SetCopyCountOp:
		op.CopyCount = max(op.CopyCount, 1)
		return &blixardv1.UpdateVolumeRequest{Spec: &blixardv1.VolumeSpec{Copies: op.CopyCount}, UpdateMask: []string{"spec.copies"}}
	case *logv1.SetVolumeBackupOp:
		return &blixardv1.UpdateVolumeRequest{Spec: &blixardv1.VolumeSpec{Backup: op.Backup}, UpdateMask: []string{"spec.backup"}}
	case *logv1.RecoverVolumeOp:
		return &blixardv1.RecoverVolumeRequest{}
	case *logv1.VerifyVolumeOp:
		return &blixardv1.VerifyVolumeRequest{}
	case *logv1.RepairVolumeOp:
		return &blixardv1.RepairVolumeRequest{}
	case *logv1.DeleteVolumeOp:
		return &blixardv1.DeleteVolumeRequest{}
	case *logv1.CreateSnapshotOp:
		return &blixardv1.CreateSnapshotRequest{}
	case *logv1.DeleteSnapshotOp:
		return &blixardv1.DeleteSnapshotRequest{}
	case *logv1.RestoreSnapshotOp:
		return &blixardv1.RestoreSnapshotRequest{}
	case *logv1.CloneSnapshotOp:
		return &blixardv1.CloneSnapshotRequest{}
	case *logv1.TagImageOp:
		return &blixardv1.NameImageRequest{}
	case *logv1.DeleteImageOp:
		return &blixardv1.DeleteImageRequest{}
	case *logv1.SetKernelOp:
		op.Kernel = &logv1.GuestKernel{Version: op.Kernel.GetVersion()}
		return &blixardv1.SetKernelRequest{Version: op.Kernel.Version}
	case *logv1.RequestBackupsOp:
		return &blixardv1.StartBackupsRequest{}
	case *logv1.AcceptBackupLossOp:
		return &blixardv1.AcceptBackupLossRequest{}
	case *logv1.ResumePruningOp:
		return &blixardv1.ResumePruningRequest{}
	case *logv1.DisableBackupsOp:
		return &blixardv1.DisableBackupsRequest{}
	}
	return nil
}

func networkRequestFor(op proto.Message) proto.Message {
	switch op.(type) {
	case *logv1.CreateNetworkOp:
		return &blixardv1.CreateNetworkRequest{}
	case *logv1.AllowHostPortsOp:
		return &blixardv1.AllowHostPortsRequest{}
	case *logv1.DeleteNetworkOp:
		return &blixardv1.DeleteNetworkRequest{}
	case *logv1.AddFloatingAddressOp:
		return &blixardv1.AddAddressRequest{}
	case *logv1.UpdateFloatingAddressOp:
		return &blixardv1.UpdateAddressRequest{}
	case *logv1.DeleteFloatingAddressOp:
		return &blixardv1.DeleteAddressRequest{}
	case *logv1.AcceptAddressesOp:
		return &blixardv1.AcceptNodeAddressesRequest{}
	}
	return nil
}

func clusterRequestFor(op proto.Message) proto.Message {
	switch op := op.(type) {
	case *logv1.CordonOp:
		return either(op.Cordoned, &blixardv1.CordonNodeRequest{}, &blixardv1.UncordonNodeRequest{})
	case *logv1.DrainOp:
		return &blixardv1.DrainNodeRequest{}
	case *logv1.SetVoterOp:
		return either(op.Vote, &blixardv1.PromoteNodeRequest{}, &blixardv1.DemoteNodeRequest{})
	case *logv1.RemoveNodeOp:
		op.Lost = op.Lost || op.Evict
		return &blixardv1.RemoveNodeRequest{}
	case *logv1.ConfirmOffOp:
		return &blixardv1.ConfirmNodeOffRequest{}
	case *logv1.SetSettingsOp:
		op.Settings = cmp.Or(op.Settings, &logv1.Settings{})
		return &blixardv1.UpdateSettingsRequest{}
	case *logv1.SetPinsOp:
		op.Pins = cmp.Or(op.Pins, &logv1.Pins{})
		return &blixardv1.SetPinsRequest{}
	case *logv1.SetWebhookOp:
		return &blixardv1.SetWebhookRequest{}
	case *logv1.ConfirmOldOffOp:
		request := &blixardv1.ConfirmClusterOffRequest{}
		for _, id := range op.NodeIds {
			request.NodeUids = append(request.NodeUids, cluster.UIDOf(&logv1.Node{Id: id}))
		}
		return request
	case *logv1.AcceptVolumesOp:
		return &blixardv1.AcceptDisksRequest{}
	}
	return nil
}

func accessRequestFor(op proto.Message) proto.Message {
	switch op := op.(type) {
	case *logv1.CreateTokenOp:
		return &blixardv1.CreateTokenRequest{Lifetime: durationpb.New(0)} // not the default
	case *logv1.DeleteTokenOp:
		return &blixardv1.DeleteTokenRequest{}
	case *logv1.LoginOp:
		return &blixardv1.LoginRequest{}
	case *logv1.SetRoleOp:
		return &blixardv1.SetUserRoleRequest{}
	case *logv1.DeleteUserOp:
		return &blixardv1.DeleteUserRequest{}
	case *logv1.ReviewAccessOp:
		return &blixardv1.ReviewAccessRequest{}
	case *logv1.PutSecretOp:
		return &blixardv1.CreateSecretRequest{Spec: &blixardv1.SecretSpec{Value: op.Encrypted}}
	case *logv1.DeleteSecretOp:
		return &blixardv1.DeleteSecretRequest{}
	case *logv1.SessionOp:
		if op.Id == 0 {
			op.End = false
			return &blixardv1.CreateSessionRequest{}
		}
		return either(op.End, &blixardv1.DeleteSessionRequest{}, &blixardv1.RenewSessionRequest{})
	}
	return nil
}

// addCompoundNames sets the fields of a filled request that combine several fields of its operation.
func addCompoundNames(request, op proto.Message) {
	switch op := op.(type) {
	case *logv1.PowerOp:
		if op.Container != "" {
			Set(request, "name", op.Name+"/"+op.Container)
		}
	case *logv1.AcceptVolumesOp:
		for i, choice := range op.Choices {
			if choice.Empty {
				op.Choices[i] = &logv1.VolumeChoice{Name: choice.Name, Empty: true}
				continue
			}
			request.(*blixardv1.AcceptDisksRequest).Choices[i].DiskId = fmt.Sprintf("%d:%d:%s", choice.NodeId, choice.CopyId, choice.Uid)
		}
	}
}

// Set sets a scalar field of a request, and reports whether the request has such a field.
func Set(request proto.Message, name protoreflect.Name, value any) bool {
	field := request.ProtoReflect().Descriptor().Fields().ByName(name)
	if field != nil {
		request.ProtoReflect().Set(field, protoreflect.ValueOf(value))
	}
	return field != nil
}

// addTags adds the labels and annotations of a command to its request, and returns the change that the request expresses.
func addTags(request proto.Message, cmd *logv1.Command) *logv1.TagChange {
	tags := cmd.Tags
	if tags == nil {
		return nil
	}
	message := request.ProtoReflect()
	additions := &logv1.TagChange{Labels: tags.Labels, Annotations: tags.Annotations}
	fill(message, additions.ProtoReflect())

	// Only a mask can remove a tag. But a mask of tags alone would leave out the spec of an update.
	maskField := message.Descriptor().Fields().ByName("update_mask")
	removes := len(tags.RemoveLabels)+len(tags.RemoveAnnotations) > 0
	needsOwnMask := removes && cmd.GetPatchTags() != nil
	if maskField == nil || (!message.Has(maskField) && !needsOwnMask) {
		return additions
	}

	mask := message.Mutable(maskField).List()
	addPaths := func(field string, removed []string, set map[string]string) {
		for _, key := range slices.Concat(removed, slices.Sorted(maps.Keys(set))) {
			mask.Append(protoreflect.ValueOfString(maskPath(field, key)))
		}
	}
	addPaths("labels", tags.RemoveLabels, tags.Labels)
	addPaths("annotations", tags.RemoveAnnotations, tags.Annotations)
	return tags
}

// maskPath returns the path of a part of a field, or of the whole field for "*".
func maskPath(field, part string) string {
	if part == "*" {
		return field
	}
	return field + "." + part
}
