package hostapi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostkey"
)

// Keys creates the SSH host keys of VMs, and delivers them to their hosts. Keys are encrypted and
// decrypted here, outside of the deterministic node. So no log entry, backup or input of a node
// contains one in clear text.
type Keys struct {
	// Renew gives this server a certificate of the present CA.
	Renew func(context.Context) error

	store   backend.Store
	changes *gate.Submitter
	client  *Client
	keyring *hostkey.Keyring
	log     *slog.Logger

	replacing sync.Mutex
}

// NewKeys returns the Keys of a node. Only a server uses the keyring.
func NewKeys(store backend.Store, changes *gate.Submitter, c *Client, keyring *hostkey.Keyring, log *slog.Logger) *Keys {
	return &Keys{
		Renew:   func(context.Context) error { return nil },
		store:   store,
		changes: changes,
		client:  c,
		keyring: keyring,
		log:     log,
	}
}

// Ensure returns the host key of a VM. The VM gets a new key if it has none, or if its public key equals
// replaces. Only a caller with the right access.ReachHost may cause that.
func (k *Keys) Ensure(ctx context.Context, vm, replaces string) (*logv1.HostKey, error) {
	if err := apierr.From(vmspec.ValidateName(vm)); err != nil {
		return nil, err
	}

	// The key is read again after its creation, because that of a concurrent call may have been first.
	for {
		view, err := k.store.State(ctx, linearizableRead)
		if err != nil {
			return nil, err
		}
		if !mayHaveHostKey(view.VM(vm)) {
			return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "name", "the VM "+vm+" is not a NixOS VM, or is being deleted",
				"'blixard vm get "+vm+"' shows it")
		}
		if stored := view.HostKey(vm); stored != nil && stored.PublicKey != replaces {
			return stored, nil
		}

		if err := k.storeHostKey(ctx, view, vm, hostkey.Generate(), replaces); err != nil {
			return nil, err
		}
	}
}

// mayHaveHostKey reports whether a VM can use a host key. A key may be created before its VM, which is nil then.
func mayHaveHostKey(vm *logv1.VM) bool {
	if vm == nil {
		return true
	}
	return vmspec.NixBuilt(vm.Spec) && !vm.Deleting
}

// ReplaceHostKey gives a VM a key, such as that of its backup, in place of any other. The caller needs the right access.ReachHost.
func (k *Keys) ReplaceHostKey(ctx context.Context, vm string, key hostkey.Key) error {
	view, err := k.store.State(ctx, linearizableRead)
	if err != nil {
		return err
	}
	return k.storeHostKey(ctx, view, vm, key, view.HostKey(vm).GetPublicKey())
}

// storeHostKey submits a key for a VM, in place of the one with the public key replaces.
func (k *Keys) storeHostKey(ctx context.Context, view *cluster.State, vm string, key hostkey.Key, replaces string) error {
	if err := gate.Require(ctx, access.ReachHost); err != nil {
		return err
	}
	if err := k.replicateKeyring(ctx, view); err != nil {
		return err
	}

	encrypted, err := k.keyring.Encrypt(vm, key)
	if err != nil {
		return err
	}

	record := &logv1.HostKey{Vm: vm, PublicKey: key.Public(), AgeRecipient: key.AgeRecipient(), Encrypted: encrypted}
	_, err = k.changes.Submit(ctx, "", setHostKeyCommand(record, replaces))
	return err
}

func setHostKeyCommand(key *logv1.HostKey, replaces string) *logv1.Command {
	op := &logv1.SetHostKeyOp{Key: key, Replaces: replaces}
	return &logv1.Command{Op: &logv1.Command_SetHostKey{SetHostKey: op}}
}

var errNotServer = apierr.FailedPrecondition("this node is not a server", "")

func (s service) GetHostKey(ctx context.Context, req *hostv1.GetHostKeyRequest) (*hostv1.GetHostKeyResponse, error) {
	if !s.store.Identity().Server {
		return nil, errNotServer
	}
	key, err := s.keys.decrypt(ctx, req.VmUid, gate.CallerOf(ctx).Node.GetId())
	return &hostv1.GetHostKeyResponse{PrivateKey: key}, refusal(err)
}

// decrypt returns the private key of a VM if it runs on a node.
func (k *Keys) decrypt(ctx context.Context, uid string, node uint64) ([]byte, error) {
	// With the key, a host could pose as the VM. The read is linearizable, so that a former host does not get it.
	view, err := k.store.State(ctx, linearizableRead)
	if err != nil {
		return nil, err
	}
	vm := view.VMByUID(uid)
	isItsHost := cluster.RunsOn(vm, node) && view.Node(node) != nil
	if !isItsHost {
		return nil, apierr.PermissionDenied("the caller is not the host of the VM", "")
	}

	// The VM may have no key yet, and its host lacks the right to create one.
	asServer := gate.AsServer(ctx, k.store.Identity())
	record, err := k.Ensure(asServer, vm.Name, "")
	if err != nil {
		return nil, err
	}

	// This server may have missed the secret, which another one then has.
	key, err := k.keyring.Decrypt(vm.Name, record.Encrypted)
	if errors.Is(err, hostkey.ErrNoSecret) {
		if err := k.mergeKeyrings(ctx); err != nil {
			return nil, err
		}
		key, err = k.keyring.Decrypt(vm.Name, record.Encrypted)
	}
	if err != nil {
		return nil, fmt.Errorf("%w; restore the file on a server (docs/spec/restore.md), or run 'blixard vm key --replace %s'", err, vm.Name)
	}

	k.log.Info("a host gets the SSH host key of a VM", "host", view.Node(node).Name, "vm", vm.Name)
	return key.PrivateFile(), nil
}

// Fetch returns the private key of a VM of this node, from the first server that answers.
func (k *Keys) Fetch(ctx context.Context, uid string) ([]byte, error) {
	status := k.store.Status()
	if status.Identity.Server {
		return k.decrypt(ctx, uid, status.Identity.ID)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := askAll(ctx, status.Servers, func(ctx context.Context, server *logv1.Node) ([]byte, error) {
		resp, err := k.client.service(server.Address, noObject).GetHostKey(ctx, &hostv1.GetHostKeyRequest{VmUid: uid})
		return resp.GetPrivateKey(), callError(server, err)
	})

	failures := []error{errors.New("no server has returned the key")}
	for range status.Servers {
		answer := <-answers
		if answer.err == nil {
			return answer.value, nil
		}
		failures = append(failures, answer.err)
	}
	return nil, errors.Join(failures...)
}

// serverAnswer is the result of a call to one server.
type serverAnswer struct {
	value []byte
	err   error
}

// askAll calls all servers at once. The channel gets one answer for each, and need not be read to its end.
func askAll(ctx context.Context, servers []*logv1.Node, ask func(context.Context, *logv1.Node) ([]byte, error)) <-chan serverAnswer {
	answers := make(chan serverAnswer, len(servers))
	for _, server := range servers {
		go func() {
			value, err := ask(ctx, server)
			answers <- serverAnswer{value, err}
		}()
	}
	return answers
}
