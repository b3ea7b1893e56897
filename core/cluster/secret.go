package cluster

import (
	"bytes"
	"fmt"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Secret returns the secret with a name, or nil.
func (s *State) Secret(name string) *logv1.Secret {
	return getRecord[*logv1.Secret](s, secretPrefix+name)
}

// Secrets returns all secrets, sorted by name.
func (s *State) Secrets() (list []*logv1.Secret) {
	ascendRecords(s, secretPrefix, "", func(r *logv1.Secret) bool {
		list = append(list, r)
		return true
	})
	return list
}

// SecretSite returns the queries about the use of secrets.
func (s *State) SecretSite() access.SecretSite {
	secret := func(name string) *logv1.Secret { return s.Secret(name) }
	return access.SecretSite{Secret: secret, VM: s.VM, Mounting: s.usage.OfSecret, History: s.History, Fallback: s.fallbackGeneration}
}

// MayReadSecret reports whether a node may get the value of a secret for a VM.
func (s *State) MayReadSecret(node uint64, vmUID, name string) bool {
	vm := s.VMByUID(vmUID)
	if !RunsOn(vm, node) {
		return false
	}
	isMember := s.Member(s.Node(node).GetKey()) != nil
	return isMember && s.SecretSite().IsFor(vm, name)
}

func (tx *tx) putSecret(op *logv1.PutSecretOp) *logv1.Response {
	site := tx.SecretSite()
	old := tx.Secret(op.GetName())
	if err := member.CheckEncrypted(tx.Authority(), op.GetEncrypted()); err != nil {
		return &logv1.Response{Error: err}
	}

	next, err := site.Put(op, tx.cmd.Tags, fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index), tx.index, tx.wallTime())
	switch {
	case err != nil:
		return &logv1.Response{Error: err}
	case old == nil:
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
	if next := tx.SecretSite().Reseal(op); next != nil {
		next.Revision = tx.index
		tx.putRecord(secretPrefix+op.Name, next)
	}
	return nil
}

func (tx *tx) deleteSecret(name string) *logv1.Response {
	old := tx.Secret(name)
	if err := tx.SecretSite().CheckDelete(name, tx.cmd.IfUid, tx.cmd.IfRevision); err != nil {
		return &logv1.Response{Error: err}
	}
	tx.deleteRecord(secretPrefix + name)
	tx.addEvent(vocab.EventSecretDeleted, "", "", text.SecretDeleted.With(name))
	return access.SecretResponse(old)
}
