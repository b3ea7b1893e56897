package access

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// This file decides which VMs use a secret, and how a request changes the record of a secret.
//
// The state has only encrypted values. Package rpc/hostapi encrypts and decrypts them, outside of the node.

// sealBytes is the most that the encryption adds to a value.
const sealBytes = 64

// SecretView is the part of the state that decides about secrets.
type SecretView struct {
	Secret func(name string) *logv1.Secret
	VM     func(name string) *logv1.VM
	// Mounting yields the sorted names of the VMs that have a secret in any of their specs.
	Mounting func(secret string) iter.Seq[string]
	History  func(vm string) []*logv1.Generation
	// Fallback returns the generation that a VM boots while its spec is not built, or nil.
	Fallback func(*logv1.VM) *logv1.Generation
}

// UsedBy returns the sorted names of the secrets in a VM's spec, and in the earlier specs that its host may still run.
func (s SecretView) UsedBy(vm *logv1.VM) (names []string) {
	if vm.Deleting {
		return nil
	}

	mounts := vm.Spec.GetSecrets()
	running := vm.GetStatus().GetSpecGeneration()
	isHostBehind := vm.Placement != nil && running != vm.SpecGeneration
	if isHostBehind {
		fallback := s.Fallback(vm)
		for _, earlier := range s.History(vm.Name) {
			mayBeRunning := earlier.SpecGeneration >= running && !record.HasEnded(vm)
			if earlier == fallback || mayBeRunning {
				mounts = slices.Concat(mounts, earlier.Spec.GetSecrets())
			}
		}
	}

	for _, mount := range mounts {
		names = append(names, mount.Secret)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Users returns the sorted names of the VMs that use a secret.
func (s SecretView) Users(secret string) []string {
	isUnused := func(vm string) bool { return !slices.Contains(s.UsedBy(s.VM(vm)), secret) }
	return slices.DeleteFunc(slices.Collect(s.Mounting(secret)), isUnused)
}

// IsFor reports whether the host of a VM may get the value of a secret. The VM may be nil.
func (s SecretView) IsFor(vm *logv1.VM, name string) bool {
	return vm.GetRun() && slices.Contains(s.UsedBy(vm), name)
}

// CheckSpec returns an error if a spec names a secret that does not exist.
func (s SecretView) CheckSpec(spec *blixardv1.VMSpec) *logv1.Error {
	for _, container := range bootspec.Containers(spec) {
		for i, m := range container.Spec.GetSecrets() {
			if s.Secret(m.Secret) == nil {
				field := vmspec.ContainerField(spec, container.Name, fmt.Sprintf("spec.secrets[%d]", i))
				return text.FailedPrecondition(field, text.SpecSecretNotFound, m.Secret)
			}
		}
	}
	return nil
}

// Put returns the record after a PutSecretOp in the entry at index. A new secret gets uid. If the operation changes
// nothing, the result is the present record.
func (s SecretView) Put(cmd *logv1.Command, uid string, index uint64, now *timestamppb.Timestamp) (*logv1.Secret, *logv1.Error) {
	op := cmd.GetPutSecret()
	if err := checkSealed(op.GetName(), op.GetEncrypted()); err != nil {
		return nil, err
	}
	old := s.Secret(op.Name)
	if old != nil && !op.Replace {
		return nil, text.Error(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, "", text.SecretExists, op.Name)
	}

	next := &logv1.Secret{Name: op.Name, Uid: uid, CreateTime: now}
	if old != nil {
		next = proto.CloneOf(old)
	}
	next.Project = cmp.Or(next.Project, cmd.Project)
	if !bytes.Equal(next.Encrypted, op.Encrypted) {
		next.Encrypted = op.Encrypted
		next.UpdateTime = now
	}

	merged := record.ApplyTags(&logv1.Tags{Labels: next.Labels, Annotations: next.Annotations}, cmd.Tags, index)
	next.Labels = merged.Labels
	next.Annotations = merged.Annotations
	if err := vmspec.ValidateLabels("labels", next.Labels); err != nil {
		return nil, err
	}
	if err := vmspec.ValidateAnnotations("annotations", next.Annotations); err != nil {
		return nil, err
	}

	if logv1.Equal(old, next) {
		return old, nil
	}
	next.Revision = index
	return next, nil
}

// checkSealed checks the name of a secret, and the least size that its value can have without the encryption.
func checkSealed(name string, encrypted []byte) *logv1.Error {
	size := len(encrypted)
	if size > sealBytes {
		size -= sealBytes
	}
	return vmspec.ValidateSecret(name, size)
}

// Reseal returns the record after a ResealSecretOp, or nil if a user has replaced or deleted the value meanwhile.
func (s SecretView) Reseal(op *logv1.ResealSecretOp) *logv1.Secret {
	old := s.Secret(op.GetName())
	if old == nil {
		mark.Reach("secrets: a secret is deleted while it is resealed")
		return nil
	}

	// The operation has the value that was read earlier, and must not undo a user's replacement.
	if !bytes.Equal(old.Encrypted, op.Replaces) {
		mark.Reach("secrets: a secret is replaced while it is resealed")
		return nil
	}

	if checkSealed(op.Name, op.Encrypted) != nil {
		return nil
	}

	next := proto.CloneOf(old)
	next.Encrypted = op.Encrypted
	return next
}

// CheckDelete returns why a secret can't be deleted, or nil. A uid and a revision are those that the caller has read.
func (s SecretView) CheckDelete(name, uid string, revision uint64) *logv1.Error {
	old := s.Secret(name)
	switch {
	case old == nil:
		return text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", text.SecretNotFound, name)
	case uid != "" && uid != old.Uid:
		return text.Error(logv1.ErrorCode_ERROR_CODE_CONFLICT, "", text.UIDDiffers, name, old.Uid, uid)
	case revision != 0 && revision < old.Revision:
		return text.Error(logv1.ErrorCode_ERROR_CODE_CONFLICT, "", text.RevisionDiffers, name, old.Revision, revision)
	}

	if users := s.Users(name); len(users) > 0 {
		mark.Reach("secrets: a user deletes a secret that is in use")
		return text.FailedPrecondition("", text.SecretInUse, name, record.DescribeNames(users), users[0])
	}
	return nil
}

// SecretResponse returns the answer to a change. The state keeps answers after a deletion, so they lack the value.
func SecretResponse(r *logv1.Secret) *logv1.Response {
	r = proto.CloneOf(r)
	r.Encrypted = nil
	return &logv1.Response{Result: &logv1.Response_Secret{Secret: r}}
}
