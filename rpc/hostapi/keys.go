package hostapi

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/member"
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

	replacing sync.Mutex
}

// NewKeys returns the Keys of a node. Only a server uses the keyring.
func NewKeys(store backend.Store, changes *gate.Submitter, c *Client, keyring *hostkey.Keyring) *Keys {
	return &Keys{store: store, changes: changes, client: c, keyring: keyring, Renew: func(context.Context) error { return nil }}
}

// mergeTimeout bounds the wait for the keyrings of other servers.
const mergeTimeout = 3 * time.Second

// Ensure returns the host key of a VM. The VM gets a new key if it has none, or the public key replaces.
func (k *Keys) Ensure(ctx context.Context, vm, replaces string) (*logv1.HostKey, error) {
	if err := apierr.From(vmspec.ValidateDNSLabel(vm)); err != nil {
		return nil, err
	}
	for {
		view, err := k.store.State(ctx, false)
		if err != nil {
			return nil, err
		}
		if found := view.VM(vm); found != nil && (!vmspec.NixBuilt(found.Spec) || found.Deleting) {
			return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "name", "the VM "+vm+" is not a NixOS VM, or is being deleted",
				"'blixard vm get "+vm+"' shows it")
		}
		if old := view.HostKey(vm); old != nil && old.PublicKey != replaces {
			return old, nil
		}
		if err := gate.Require(ctx, access.ReachHost); err != nil {
			return nil, err
		}
		if err := k.replicateKeyring(ctx, view); err != nil {
			return nil, err
		}
		key := hostkey.Generate()
		encrypted, err := k.keyring.Encrypt(vm, key)
		if err != nil {
			return nil, err
		}
		if _, err := k.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_SetHostKey{SetHostKey: &logv1.SetHostKeyOp{
			Key: &logv1.HostKey{Vm: vm, PublicKey: key.Public(), AgeRecipient: key.AgeRecipient(), Encrypted: encrypted}, Replaces: replaces,
		}}}); err != nil {
			return nil, err
		}
	}
}

// replicateKeyring makes the secret of this server as durable as the log entry that will depend on it.
func (k *Keys) replicateKeyring(ctx context.Context, view *cluster.State) error {
	for {
		before, err := k.keyring.IDs()
		if err != nil {
			return err
		}
		if err := k.mergeKeyrings(ctx); err != nil {
			return err
		}
		ids, err := k.keyring.IDs()
		switch present := view.Authority().GetSecretId(); {
		case err != nil:
			return err
		case len(present) > 0 && !hostkey.HasID(ids, present):
			return apierr.Unavailable("no server that responds has the present "+hostkey.KeyringFile,
				"start the other servers, or restore the file (docs/backup.md); 'blixard cluster ca replace' creates another one")
		case len(ids) == 0 || member.UsesRetiredKey(view.Authority(), ids[0]): // after a restore, no server may have a secret
			if _, err := k.keyring.CreateSecret(); err != nil {
				return err
			}
		case hostkey.HasID(before, ids[0]):
			return nil
		}
	}
}

// trustedServers returns the servers that may get secrets. An evicted server is lost, and stays a server for a moment.
func trustedServers(view *cluster.State) []*logv1.Node {
	return slices.DeleteFunc(slices.Collect(view.Servers), (*logv1.Node).GetLost)
}

// mergeKeyrings exchanges secrets with all other servers. mergeKeyrings fails unless most voters have taken part.
func (k *Keys) mergeKeyrings(ctx context.Context) error {
	secrets, view, err := k.secretsAndState(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, mergeTimeout)
	defer cancel()
	servers := trustedServers(view)
	self := k.store.Identity()
	failures := make([]error, len(servers))
	var wait sync.WaitGroup
	for i, n := range servers {
		if n.Id != self.ID {
			wait.Go(func() {
				resp, err := k.client.service(n.Address, "").MergeKeyrings(ctx, &hostv1.MergeKeyringsRequest{ClusterId: self.ClusterID, Secrets: secrets})
				failures[i] = callError(n, err)
				if err == nil {
					failures[i] = k.keyring.AddSecrets(resp.Secrets)
				}
			})
		}
	}
	wait.Wait()
	voters := 0
	merged := 0
	for i, n := range servers {
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER {
			voters++
			if failures[i] == nil {
				merged++
			}
		}
	}
	if 2*merged > voters {
		return k.arrangeKeyring(view)
	}
	return apierr.Unavailable(fmt.Sprintf("can't copy %s to most servers: %v", hostkey.KeyringFile, errors.Join(failures...)),
		"'blixard cluster status' shows the servers")
}

// secretsAndState returns the secrets of this server, and a state that is newer than they are. So the state has
// no server that was evicted before one of the secrets was created.
func (k *Keys) secretsAndState(ctx context.Context) ([]string, *cluster.State, error) {
	secrets, err := k.keyring.Secrets()
	if err != nil {
		return nil, nil, err
	}
	view, err := k.store.State(ctx, false)
	return secrets, view, err
}

// Sync returns when a server that has started or joined has the secrets of the others.
func (k *Keys) Sync(ctx context.Context) {
	for pause := 100 * time.Millisecond; ; pause = min(2*pause, 10*time.Second) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		if k.mergeKeyrings(ctx) == nil {
			if secrets, _ := k.keyring.Secrets(); len(secrets) > 0 {
				return
			}
		}
	}
}

var errNotServer = apierr.FailedPrecondition("this node is not a server", "")

func (s service) MergeKeyrings(ctx context.Context, req *hostv1.MergeKeyringsRequest) (*hostv1.MergeKeyringsResponse, error) {
	self := s.store.Identity()
	if !self.Server {
		return nil, errNotServer
	}
	secrets, view, err := s.keys.secretsAndState(ctx)
	if err != nil {
		return nil, err
	}
	isCaller := func(n *logv1.Node) bool { return n.Id == gate.CallerOf(ctx).Node.GetId() }
	if req.ClusterId != self.ClusterID || !slices.ContainsFunc(trustedServers(view), isCaller) {
		return nil, apierr.PermissionDenied("the caller is not a server of this cluster", "")
	}
	if err := s.keys.keyring.AddSecrets(req.Secrets); err != nil {
		return nil, refusal(err)
	}
	_ = s.keys.Renew(ctx) // the daemon tries again, and logs an error
	return &hostv1.MergeKeyringsResponse{Secrets: secrets}, refusal(s.keys.arrangeKeyring(view))
}

func (s service) GetHostKey(ctx context.Context, req *hostv1.GetHostKeyRequest) (*hostv1.GetHostKeyResponse, error) {
	if !s.store.Identity().Server {
		return nil, errNotServer
	}
	key, err := s.keys.decrypt(ctx, req.VmUid, gate.CallerOf(ctx).Node.GetId())
	return &hostv1.GetHostKeyResponse{PrivateKey: key}, refusal(err)
}

// decrypt returns the private key of a VM if it runs on a node.
func (k *Keys) decrypt(ctx context.Context, uid string, node uint64) ([]byte, error) {
	view, err := k.store.State(ctx, false)
	if err != nil {
		return nil, err
	}
	vm := view.VMByUID(uid)
	if !cluster.RunsOn(vm, node) || view.Node(node) == nil {
		return nil, apierr.PermissionDenied("the caller is not the host of the VM", "")
	}
	record, err := k.Ensure(gate.AsServer(ctx, k.store.Identity()), vm.Name, "")
	if err != nil {
		return nil, err
	}
	key, err := k.keyring.Decrypt(vm.Name, record.Encrypted)
	if errors.Is(err, hostkey.ErrNoSecret) {
		if err := k.mergeKeyrings(ctx); err != nil {
			return nil, err
		}
		key, err = k.keyring.Decrypt(vm.Name, record.Encrypted)
	}
	if err != nil {
		return nil, fmt.Errorf("%w; restore the file on a server (docs/backup.md), or run 'blixard vm key --replace %s'", err, vm.Name)
	}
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
	type result struct {
		key []byte
		err error
	}
	results := make(chan result, len(status.Servers))
	for _, n := range status.Servers {
		go func() {
			resp, err := k.client.service(n.Address, "").GetHostKey(ctx, &hostv1.GetHostKeyRequest{VmUid: uid})
			results <- result{resp.GetPrivateKey(), callError(n, err)}
		}()
	}
	failures := []error{errors.New("no server has returned the key")}
	for range status.Servers {
		r := <-results
		if r.err == nil {
			return r.key, nil
		}
		failures = append(failures, r.err)
	}
	return nil, errors.Join(failures...)
}
