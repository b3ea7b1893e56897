package cluster

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// Secret returns the secret with a name, or nil.
func (s *State) Secret(name string) *logv1.Secret {
	return getRecord[*logv1.Secret](s, secretPrefix+name)
}

// Secrets returns all secrets, sorted by name.
func (s *State) Secrets() (list []*logv1.Secret) {
	ascendRecords(s, secretPrefix, "", func(secret *logv1.Secret) bool {
		list = append(list, secret)
		return true
	})
	return list
}

// SecretView returns the queries about the use of secrets.
func (s *State) SecretView() access.SecretView {
	return access.SecretView{
		Secret:   s.Secret,
		VM:       s.VM,
		Mounting: s.usage.OfSecret,
		History:  s.History,
		Fallback: s.fallbackGeneration,
	}
}

// MayReadSecret reports whether a node may get the value of a secret for a VM.
func (s *State) MayReadSecret(node uint64, vmUID, name string) bool {
	vm := s.VMByUID(vmUID)
	if !RunsOn(vm, node) {
		mark.ReachIf(vm != nil, "secrets: a host asks for the secret of a VM that is not placed on it")
		return false
	}
	isMember := s.Member(s.Node(node).GetKey()) != nil
	return isMember && s.SecretView().IsFor(vm, name)
}

// auditSecrets adds an event for each secret that the change of a record gives to a VM. The VM's program can send the value
// away, and its spec is gone after its deletion.
func (tx *tx) auditSecrets(old, next proto.Message) {
	vm, _ := next.(*logv1.VM)
	before, _ := old.(*logv1.VM)
	mounts := vm.GetSpec().GetSecrets()
	for i, mount := range mounts {
		isSame := func(other *blixardv1.SecretMount) bool { return other.Secret == mount.Secret }
		if slices.ContainsFunc(before.GetSpec().GetSecrets(), isSame) || slices.ContainsFunc(mounts[:i], isSame) {
			continue
		}
		tx.eventBy(tx.cmd.GetPrincipal(), vocab.EventSecretGranted, vm.Name, vm.Uid, "", text.SecretGranted.With(mount.Secret))
	}
}

func (tx *tx) putSecret(op *logv1.PutSecretOp) *logv1.Response {
	if err := member.CheckEncrypted(tx.Authority(), op.GetEncrypted()); err != nil {
		return &logv1.Response{Error: err}
	}

	old := tx.Secret(op.GetName())
	next, err := tx.SecretView().Put(tx.cmd, tx.uidOfEntry(), tx.index, tx.wallTime())
	if err != nil {
		return &logv1.Response{Error: err}
	}

	switch {
	case old == nil:
		tx.addSessionItem(&logv1.SessionItem{Secret: next.Name, Uid: next.Uid})
		tx.addEvent(vocab.EventSecretCreated, "", "", text.SecretCreated.With(op.Name))
	case !bytes.Equal(old.Encrypted, next.Encrypted):
		tx.addEvent(vocab.EventSecretReplaced, "", "", text.SecretReplaced.With(op.Name))
	}

	if next != old {
		tx.putRecord(secretPrefix+op.Name, next)
	}
	return access.SecretResponse(next)
}

func (tx *tx) resealSecret(op *logv1.ResealSecretOp) *logv1.Response {
	if err := member.CheckEncrypted(tx.Authority(), op.GetEncrypted()); err != nil {
		return &logv1.Response{Error: err}
	}
	if next := tx.SecretView().Reseal(op); next != nil {
		next.Revision = tx.index
		tx.putRecord(secretPrefix+op.Name, next)
	}
	return nil
}

func (tx *tx) deleteSecret(name string) *logv1.Response {
	if err := tx.SecretView().CheckDelete(name, tx.cmd.IfUid, tx.cmd.IfRevision); err != nil {
		return &logv1.Response{Error: err}
	}

	old := tx.Secret(name)
	tx.deleteRecord(secretPrefix + name)
	tx.addEvent(vocab.EventSecretDeleted, "", "", text.SecretDeleted.With(name))
	return access.SecretResponse(old)
}

// maxSealedSettingBytes bounds the encrypted credentials of the backups, and the encrypted URL of the webhook.
const maxSealedSettingBytes = 64 << 10

// checkSealedSetting returns why the encrypted value of a field must not be stored, or nil.
func (s *State) checkSealedSetting(field string, encrypted []byte) *logv1.Error {
	if len(encrypted) > maxSealedSettingBytes {
		return text.Invalid(field, text.SettingTooLong, len(encrypted), maxSealedSettingBytes)
	}
	return member.CheckEncrypted(s.Authority(), encrypted)
}

func (tx *tx) resealSetting(op *logv1.ResealSettingOp) *logv1.Response {
	if err := tx.checkSealedSetting("encrypted", op.Encrypted); err != nil {
		return &logv1.Response{Error: err}
	}

	if old := tx.BackupConfig(); old != nil && bytes.Equal(old.EncryptedCredentials, op.Replaces) {
		config := logv1.Shallow(old)
		config.EncryptedCredentials = op.Encrypted
		tx.putRecord(backupConfigKey, config)
	}
	if old := tx.AlertWebhook(); old != nil && bytes.Equal(old.EncryptedUrl, op.Replaces) {
		webhook := logv1.Shallow(old)
		webhook.EncryptedUrl = op.Encrypted
		tx.putRecord(webhookKey, webhook)
	}
	return nil
}
