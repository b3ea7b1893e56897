package hostapi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/member"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/mtls"
)

// maxRetiredSecrets bounds Authority.retired_secret_ids.
const maxRetiredSecrets = 256

// Replace gives the cluster the CA in ca and a new secret, and encrypts all records with that. With onlyExposed,
// keys that no evicted server has had are kept. core/member/keys.go describes the steps.
func (k *Keys) Replace(ctx context.Context, ca *logv1.Authority, onlyExposed bool) (*cluster.State, error) {
	k.replacing.Lock()
	defer k.replacing.Unlock()
	view, err := k.awaitEvicted(ctx)
	if err != nil {
		return nil, err
	}
	if !onlyExposed || member.AreKeysExposed(view.Authority()) {
		replaceErr := k.replaceKeys(ctx, view, ca)
		if view, err = k.store.State(ctx, false); err != nil {
			return nil, err
		}
		if replaceErr != nil && (!onlyExposed || member.AreKeysExposed(view.Authority())) { // otherwise another call was first
			return nil, replaceErr
		}
	}
	// The token of the caller is revoked by now.
	if err := k.reseal(gate.AsServer(ctx, k.store.Identity()), view); err != nil {
		return nil, err
	}
	if view, err = k.store.State(ctx, false); err != nil {
		return nil, err
	}
	return view, cmp.Or(k.mergeKeyrings(ctx), k.Renew(ctx)) // the others drop the old secret, and renew their certificates
}

// awaitEvicted returns a state once no evicted server receives the log, or the commands that this server forwards.
func (k *Keys) awaitEvicted(ctx context.Context) (*cluster.State, error) {
	for left := false; ; {
		view, err := k.store.State(ctx, false)
		if err != nil {
			return nil, err
		}
		listener := member.EvictedListener(view.Authority(), view.Node)
		// The evicted server may have answered the first read, as the leader.
		if listener == nil && left {
			return view, nil
		}
		if left = listener == nil; left {
			continue
		}
		select {
		case <-ctx.Done():
			return nil, apierr.Unavailable("the evicted server "+listener.Name+" has not left the group of servers yet", "repeat the command")
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (k *Keys) replaceKeys(ctx context.Context, view *cluster.State, ca *logv1.Authority) (err error) {
	old := view.Authority()
	next := proto.CloneOf(ca)
	next.RetiredCas, err = gate.AuthorityOf(view).Retire(mtls.Authority{Certificate: ca.Certificate})
	if err != nil {
		return apierr.Invalid("ca", err.Error(), "use a CA with a new key, or leave --ca out")
	}
	if err := k.mergeKeyrings(ctx); err != nil {
		return err
	}
	retired, err := k.keyring.IDs()
	if err != nil {
		return err
	}
	retired = append(slices.DeleteFunc(slices.Clone(old.GetRetiredSecretIds()), func(id []byte) bool { return hostkey.HasID(retired, id) }), retired...)
	next.Revision = old.GetRevision()
	next.RetiredSecretIds = retired[max(0, len(retired)-maxRetiredSecrets):]
	next.SecretId, err = k.keyring.CreateSecret()
	if err != nil {
		return err
	}
	if err := k.mergeKeyrings(ctx); err != nil {
		return err
	}
	_, err = k.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_SetAuthority{SetAuthority: &logv1.SetAuthorityOp{Authority: next}}})
	return err
}

// sealed is a record that secrets.key encrypts.
type sealed struct {
	label     string
	encrypted []byte
	// replace returns the command that stores other encrypted bytes, unless the record has changed.
	replace func(encrypted []byte) *logv1.Command
}

func sealedRecords(view *cluster.State) (list []sealed) {
	for _, h := range view.HostKeys() {
		list = append(list, sealed{h.Vm, h.Encrypted, func(encrypted []byte) *logv1.Command {
			key := &logv1.HostKey{Vm: h.Vm, PublicKey: h.PublicKey, AgeRecipient: h.AgeRecipient, Encrypted: encrypted}
			return &logv1.Command{Op: &logv1.Command_SetHostKey{SetHostKey: &logv1.SetHostKeyOp{Key: key, Replaces: h.PublicKey}}}
		}})
	}
	for _, s := range view.Secrets() {
		list = append(list, sealed{hostkey.SecretLabel(s.Name), s.Encrypted, func(encrypted []byte) *logv1.Command {
			op := &logv1.ResealSecretOp{Name: s.Name, Encrypted: encrypted, Replaces: s.Encrypted}
			return &logv1.Command{Op: &logv1.Command_ResealSecret{ResealSecret: op}}
		}})
	}
	return list
}

// reseal encrypts each record with the present secret.
func (k *Keys) reseal(ctx context.Context, view *cluster.State) error {
	if err := k.replicateKeyring(ctx, view); err != nil {
		return err
	}
	ids, err := k.keyring.IDs()
	if err != nil {
		return err
	}
	for _, r := range sealedRecords(view) {
		if bytes.HasPrefix(r.encrypted, ids[0]) {
			continue
		}
		value, err := k.keyring.Open(r.label, r.encrypted)
		if errors.Is(err, hostkey.ErrNoSecret) { // the cluster was restored without the file
			continue
		}
		if err == nil {
			value, err = k.keyring.Seal(r.label, value)
		}
		if err == nil {
			_, err = k.changes.Submit(ctx, "", r.replace(value))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// arrangeKeyring puts the present secret first, and deletes the replaced ones that encrypt no record.
func (k *Keys) arrangeKeyring(view *cluster.State) error {
	a := view.Authority()
	unused := slices.Clone(a.GetRetiredSecretIds())
	if len(unused) > 0 {
		for _, r := range sealedRecords(view) {
			unused = slices.DeleteFunc(unused, func(id []byte) bool { return bytes.HasPrefix(r.encrypted, id) })
		}
	}
	return k.keyring.Arrange(a.GetSecretId(), a.GetRetiredSecretIds(), unused)
}
