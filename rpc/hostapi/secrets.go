package hostapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/member"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/vmm/guest/guestconn"
)

// SealSecret encrypts a value for a PutSecretOp. If the secret has that value, the result is the bytes of its record.
func (k *Keys) SealSecret(ctx context.Context, name string, value []byte) ([]byte, error) {
	view, err := k.store.State(ctx, linearizableRead)
	if err != nil {
		return nil, err
	}
	if err := k.replicateKeyring(ctx, view); err != nil {
		return nil, err
	}

	// Each encryption gives other bytes, so an unchanged value would look like a change. But a record with a
	// retired secret must be encrypted again.
	label := hostkey.SecretLabel(name)
	old := view.Secret(name)
	if old != nil && !member.UsesRetiredKey(view.Authority(), old.Encrypted) {
		// A plan shows whether the value is unchanged, and submits nothing. Its caller could otherwise test guesses unnoticed.
		if err := k.changes.Charge(ctx); err != nil {
			return nil, err
		}
		k.log.Info("a user compares a value with a secret", "user", gate.CallerOf(ctx).Name, "secret", name)

		oldValue, err := k.keyring.Open(label, old.Encrypted)
		if err == nil && bytes.Equal(oldValue, value) {
			return old.Encrypted, nil
		}
	}
	return k.keyring.Seal(label, value)
}

// SecretDiffers reports whether a record certainly has another value.
func (k *Keys) SecretDiffers(r *logv1.Secret, value []byte) bool {
	stored, err := k.keyring.Open(hostkey.SecretLabel(r.Name), r.Encrypted)
	return err == nil && !bytes.Equal(stored, value)
}

func (s service) GetVMSecret(ctx context.Context, req *hostv1.GetVMSecretRequest) (*hostv1.GetVMSecretResponse, error) {
	if !s.store.Identity().Server {
		return nil, errNotServer
	}
	value, err := s.keys.openSecret(ctx, gate.CallerOf(ctx).Node.GetId(), req.VmUid, req.Name)
	return &hostv1.GetVMSecretResponse{Value: value}, refusal(err)
}

// openSecret returns the value of a secret if a VM of a node uses it.
func (k *Keys) openSecret(ctx context.Context, node uint64, uid, name string) ([]byte, error) {
	view, err := k.store.State(ctx, linearizableRead)
	if err != nil {
		return nil, err
	}

	// Both cases get the same answer, so that a host can't find out which secrets exist.
	record := view.Secret(name)
	if record == nil || !view.MayReadSecret(node, uid, name) {
		return nil, apierr.PermissionDenied(guestconn.ErrSecretDenied.Error(), "")
	}

	k.log.Info("a host gets a secret", "host", view.Node(node).GetName(), "vm", view.VMByUID(uid).GetName(), "secret", name)
	value, err := k.Open(ctx, hostkey.SecretLabel(name), record.Encrypted)
	if errors.Is(err, hostkey.ErrNoSecret) {
		return nil, fmt.Errorf("no server's file %s can decrypt it; restore that file on a server (docs/spec/restore.md), "+
			"or run 'blixard secret create --replace %s FILE'",
			hostkey.KeyringFile, name)
	}
	return value, err
}

// Open decrypts a value of the state on a server. The error is hostkey.ErrNoSecret if no server that responds can do so.
func (k *Keys) Open(ctx context.Context, label string, encrypted []byte) ([]byte, error) {
	value, err := k.keyring.Open(label, encrypted)
	if !errors.Is(err, hostkey.ErrNoSecret) {
		return value, err
	}

	// This server may have missed the secret of the keyring, which another one then has.
	if err := k.mergeKeyrings(ctx); err != nil {
		return nil, err
	}
	return k.keyring.Open(label, encrypted)
}

// FetchSecret returns the value of a secret for a VM of this node, from the first server that has it. The error is
// guestconn.ErrSecretDenied if the secret does not exist, or the VM may not read it.
func (k *Keys) FetchSecret(ctx context.Context, uid, name string) ([]byte, error) {
	status := k.store.Status()
	if status.Identity.Server {
		value, err := k.openSecret(ctx, status.Identity.ID, uid, name)
		if apierr.IsDenial(err) {
			err = guestconn.ErrSecretDenied
		}
		return value, err
	}

	return askServers(ctx, status.Servers, func(ctx context.Context, server *logv1.Node) ([]byte, error) {
		resp, err := k.client.service(server.Address, noObject).GetVMSecret(ctx, &hostv1.GetVMSecretRequest{VmUid: uid, Name: name})
		if connect.CodeOf(err) == connect.CodePermissionDenied {
			return nil, guestconn.ErrSecretDenied
		}
		return resp.GetValue(), callError(server, err)
	})
}

// askServers calls all servers at once, and returns the first result, or else the last error of a server that has responded.
func askServers(ctx context.Context, servers []*logv1.Node, ask func(context.Context, *logv1.Node) ([]byte, error)) ([]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := askAll(ctx, servers, ask)

	failure := errors.New("this host has the address of no server")
	for i := range servers {
		answer := <-answers
		if answer.err == nil {
			return answer.value, nil
		}

		hasResponded := apierr.Code(answer.err) == 0 // see callError
		if i == 0 || hasResponded {
			failure = answer.err
		}
	}
	return nil, failure
}

// CountUnreadable returns how many secrets and SSH host keys of a state this server's keyring can't decrypt.
func (k *Keys) CountUnreadable(view *cluster.State) (secrets, hostKeys int) {
	for _, secret := range view.Secrets() {
		if _, err := k.keyring.Open(hostkey.SecretLabel(secret.Name), secret.Encrypted); err != nil {
			secrets++
		}
	}
	for _, key := range view.HostKeys() {
		if _, err := k.keyring.Decrypt(key.Vm, key.Encrypted); err != nil {
			hostKeys++
		}
	}
	return secrets, hostKeys
}
