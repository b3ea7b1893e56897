package cluster

import (
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const maxHostKeyBytes = 1024

// HostKey returns the SSH host key for the name of a VM, or nil.
func (s *State) HostKey(vm string) *logv1.HostKey {
	return getRecord[*logv1.HostKey](s, hostKeyPrefix+vm)
}

// HostKeys returns all SSH host keys, in the order of their VMs' names.
func (s *State) HostKeys() (list []*logv1.HostKey) {
	ascendRecords(s, hostKeyPrefix, "", func(k *logv1.HostKey) bool {
		list = append(list, k)
		return true
	})
	return list
}

// setHostKey stores a key. If several servers create one at the same time, the first key is kept.
func (tx *tx) setHostKey(op *logv1.SetHostKeyOp) *logv1.Response {
	key := op.GetKey()
	if err := vmspec.ValidateName(key.GetVm()); err != nil {
		return &logv1.Response{Error: err}
	}
	isIncomplete := key.PublicKey == "" || len(key.Encrypted) == 0
	sizeBytes := len(key.PublicKey) + len(key.AgeRecipient) + len(key.Encrypted)
	if isIncomplete || sizeBytes > maxHostKeyBytes {
		return &logv1.Response{Error: text.Invalid("key", text.HostKeyInvalid)}
	}
	if err := member.CheckEncrypted(tx.Authority(), key.Encrypted); err != nil {
		return &logv1.Response{Error: err}
	}

	// A key that is only encrypted again must not return after its VM was deleted.
	old := tx.HostKey(key.Vm)
	isFirst := old == nil && key.PublicKey != op.Replaces
	replacesStored := old != nil && old.PublicKey == op.Replaces
	if isFirst || replacesStored {
		tx.putRecord(hostKeyPrefix+key.Vm, key)
	}
	return nil
}

// RunsOn reports whether a node runs a VM, or is the target of its move.
func RunsOn(vm *logv1.VM, node uint64) bool {
	if record.PlacementOn(vm, node) == nil {
		return false
	}
	return !record.IsMigrationStandbyOn(vm, node) || record.IsMigrating(vm)
}
