package hostapi

import (
	"bytes"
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
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	// maxRetiredSecrets bounds Authority.retired_secret_ids.
	maxRetiredSecrets = 256
	// evictionPollInterval is the pause between two looks at an evicted server that has not left yet.
	evictionPollInterval = 50 * time.Millisecond
)

// Replace gives the cluster the CA in ca and a new secret, and encrypts all records with that. With onlyExposed,
// keys that no evicted server has had are kept. core/member/keys.go describes the steps.
func (k *Keys) Replace(ctx context.Context, ca *logv1.Authority, onlyExposed bool) (*cluster.State, error) {
	k.replacing.Lock()
	defer k.replacing.Unlock()

	view, err := k.awaitEvicted(ctx)
	if err != nil {
		return nil, err
	}

	needsNewKeys := func(view *cluster.State) bool {
		return !onlyExposed || member.AreKeysExposed(view.Authority())
	}
	if needsNewKeys(view) {
		replaceErr := k.replaceKeys(ctx, view, ca)
		view, err = k.store.State(ctx, linearizableRead)
		if err != nil {
			return nil, err
		}
		// A failure does not matter if another call has replaced the keys first.
		if replaceErr != nil && needsNewKeys(view) {
			return nil, replaceErr
		}
	}

	// The token of the caller is revoked by now, so the server continues with its own rights.
	asServer := gate.AsServer(ctx, k.store.Identity())
	if err := k.reseal(asServer, view); err != nil {
		return nil, err
	}
	view, err = k.store.State(ctx, linearizableRead)
	if err != nil {
		return nil, err
	}

	// The merge makes the others drop the old secret, and renew their certificates. This server renews its
	// own even if the merge fails.
	mergeErr := k.mergeKeyrings(ctx)
	renewErr := k.Renew(ctx)
	if mergeErr != nil {
		return view, mergeErr
	}
	return view, renewErr
}

// awaitEvicted returns a state once no evicted server receives the log, or the commands that this server forwards.
// Until then, that server would get the new key of the CA.
func (k *Keys) awaitEvicted(ctx context.Context) (*cluster.State, error) {
	// The evicted server may have answered the first read, as the leader. So two reads in a row must show that it has left.
	hadLeft := false
	for {
		view, err := k.store.State(ctx, linearizableRead)
		if err != nil {
			return nil, err
		}

		listener := member.EvictedListener(view.Authority(), view.Node)
		if listener == nil {
			if hadLeft {
				return view, nil
			}
			hadLeft = true
			continue
		}

		hadLeft = false
		if !ctxtime.Sleep(ctx, evictionPollInterval) {
			return nil, apierr.Unavailable("the evicted server "+listener.Name+" has not left the group of servers yet", "repeat the command")
		}
	}
}

// replaceKeys submits the CA in ca and a new secret, in place of those in view.
func (k *Keys) replaceKeys(ctx context.Context, view *cluster.State, ca *logv1.Authority) error {
	notices, err := gate.AuthorityOf(view).Retire(mtls.Authority{Certificate: ca.Certificate})
	if err != nil {
		return apierr.Invalid("ca", err.Error(), "use a CA with a new key, or leave --ca out")
	}

	// An evicted server may have had any secret of any server, so collect all of them, and retire them.
	if err := k.mergeKeyrings(ctx); err != nil {
		return err
	}
	exposedIDs, err := k.keyring.IDs()
	if err != nil {
		return err
	}

	// Most servers must have the new secret before the log names it.
	secretID, err := k.keyring.CreateSecret()
	if err != nil {
		return err
	}
	if err := k.mergeKeyrings(ctx); err != nil {
		return err
	}

	old := view.Authority()
	next := proto.CloneOf(ca)
	next.Revision = old.GetRevision()
	next.RetiredCas = notices
	next.RetiredSecretIds = appendRetired(old.GetRetiredSecretIds(), exposedIDs)
	next.SecretId = secretID
	op := &logv1.SetAuthorityOp{Authority: next}
	_, err = k.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_SetAuthority{SetAuthority: op}})
	return err
}

// appendRetired returns a new list with the ids in retired, and then those in added. An id in both comes only at
// the end. The oldest ids above maxRetiredSecrets are dropped.
func appendRetired(retired, added [][]byte) [][]byte {
	all := slices.DeleteFunc(slices.Clone(retired), func(id []byte) bool { return hostkey.HasID(added, id) })
	all = append(all, added...)
	excess := max(0, len(all)-maxRetiredSecrets)
	return all[excess:]
}

// sealed is a record that secrets.key encrypts.
type sealed struct {
	label     string
	encrypted []byte
	// replace returns the command that stores other encrypted bytes, unless the record has changed.
	replace func(encrypted []byte) *logv1.Command
}

// sealedRecords returns all SSH host keys, secrets and encrypted settings of a state.
func sealedRecords(view *cluster.State) []sealed {
	var records []sealed
	for _, key := range view.HostKeys() {
		replace := func(encrypted []byte) *logv1.Command {
			resealed := &logv1.HostKey{Vm: key.Vm, PublicKey: key.PublicKey, AgeRecipient: key.AgeRecipient, Encrypted: encrypted}
			return setHostKeyCommand(resealed, key.PublicKey)
		}
		records = append(records, sealed{label: key.Vm, encrypted: key.Encrypted, replace: replace})
	}

	for _, secret := range view.Secrets() {
		replace := func(encrypted []byte) *logv1.Command {
			op := &logv1.ResealSecretOp{Name: secret.Name, Encrypted: encrypted, Replaces: secret.Encrypted}
			return &logv1.Command{Op: &logv1.Command_ResealSecret{ResealSecret: op}}
		}
		records = append(records, sealed{label: hostkey.SecretLabel(secret.Name), encrypted: secret.Encrypted, replace: replace})
	}

	if config := view.BackupConfig(); config != nil {
		records = append(records, sealedSetting(hostkey.BackupLabel, config.EncryptedCredentials))
	}
	if webhook := view.AlertWebhook(); webhook != nil {
		records = append(records, sealedSetting(hostkey.WebhookLabel, webhook.EncryptedUrl))
	}
	return records
}

func sealedSetting(label string, old []byte) sealed {
	replace := func(encrypted []byte) *logv1.Command {
		op := &logv1.ResealSettingOp{Encrypted: encrypted, Replaces: old}
		return &logv1.Command{Op: &logv1.Command_ResealSetting{ResealSetting: op}}
	}
	return sealed{label: label, encrypted: old, replace: replace}
}

// UsesRetiredKeys reports whether a record of a state is still encrypted with a replaced key.
func UsesRetiredKeys(view *cluster.State) bool {
	return slices.ContainsFunc(sealedRecords(view), func(record sealed) bool {
		return member.UsesRetiredKey(view.Authority(), record.encrypted)
	})
}

// isSealedWith reports whether the secret with an id has encrypted the record.
func (r sealed) isSealedWith(secretID []byte) bool { return bytes.HasPrefix(r.encrypted, secretID) }

// reseal encrypts each record with the present secret.
func (k *Keys) reseal(ctx context.Context, view *cluster.State) error {
	if err := k.replicateKeyring(ctx, view); err != nil {
		return err
	}
	ids, err := k.keyring.IDs()
	if err != nil {
		return err
	}

	for _, record := range sealedRecords(view) {
		if record.isSealedWith(ids[0]) {
			continue
		}
		if err := k.resealRecord(ctx, record); err != nil {
			return err
		}
	}
	return nil
}

// resealRecord encrypts one record with the first secret of the keyring.
func (k *Keys) resealRecord(ctx context.Context, record sealed) error {
	value, err := k.keyring.Open(record.label, record.encrypted)
	if errors.Is(err, hostkey.ErrNoSecret) { // the cluster was restored without the file
		return nil
	}
	if err != nil {
		return err
	}

	encrypted, err := k.keyring.Seal(record.label, value)
	if err != nil {
		return err
	}
	_, err = k.changes.Submit(ctx, "", record.replace(encrypted))
	return err
}

// arrangeKeyring puts the present secret first, and deletes the replaced ones that encrypt no record.
func (k *Keys) arrangeKeyring(view *cluster.State) error {
	authority := view.Authority()
	retired := authority.GetRetiredSecretIds()
	unused := slices.Clone(retired)
	if len(unused) > 0 {
		for _, record := range sealedRecords(view) {
			unused = slices.DeleteFunc(unused, record.isSealedWith)
		}
	}
	return k.keyring.Arrange(authority.GetSecretId(), retired, unused)
}
