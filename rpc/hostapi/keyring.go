package hostapi

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/member"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// The secrets that encrypt records are not in the log, so the servers copy them to each other directly.

const (
	// mergeTimeout bounds the wait for the keyrings of other servers.
	mergeTimeout = 3 * time.Second
	// The pause before each attempt of AwaitSecrets doubles from firstMergePause to maxMergePause.
	firstMergePause = 100 * time.Millisecond
	maxMergePause   = 10 * time.Second
)

// replicateKeyring makes the secret of this server as durable as the log entry that will depend on it.
func (k *Keys) replicateKeyring(ctx context.Context, view *cluster.State) error {
	for {
		sentIDs, err := k.keyring.IDs()
		if err != nil {
			return err
		}
		if err := k.mergeKeyrings(ctx); err != nil {
			return err
		}
		ids, err := k.keyring.IDs()
		if err != nil {
			return err
		}

		presentID := view.Authority().GetSecretId()
		if len(presentID) > 0 && !hostkey.HasID(ids, presentID) {
			return apierr.Unavailable("no server that responds has the present "+hostkey.KeyringFile,
				"start the other servers, or restore the file (docs/spec/restore.md); 'blixard cluster ca replace' creates another one")
		}

		// The first secret encrypts. After a restore, no server may have one that can be used.
		if len(ids) == 0 || member.UsesRetiredKey(view.Authority(), ids[0]) {
			if _, err := k.keyring.CreateSecret(); err != nil {
				return err
			}
			continue
		}

		// A secret that has arrived only with this merge may be on few servers, so it needs another round.
		if hostkey.HasID(sentIDs, ids[0]) {
			return nil
		}
	}
}

// trustedServers returns the servers that may get secrets. An evicted server is lost, and stays a server for a moment.
func trustedServers(view *cluster.State) []*logv1.Node {
	servers := slices.Collect(view.Servers)
	return slices.DeleteFunc(servers, (*logv1.Node).GetLost)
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
	req := &hostv1.MergeKeyringsRequest{ClusterId: self.ClusterID, Secrets: secrets}
	failures := make([]error, len(servers))
	var calls sync.WaitGroup
	for i, server := range servers {
		if server.Id != self.ID {
			calls.Go(func() { failures[i] = k.mergeWith(ctx, server, req) })
		}
	}
	calls.Wait()

	if !mostVotersSucceeded(servers, failures) {
		return apierr.Unavailable(fmt.Sprintf("can't copy %s to most servers: %v", hostkey.KeyringFile, errors.Join(failures...)),
			"'blixard cluster status' shows the servers")
	}
	return k.arrangeKeyring(view)
}

// mergeWith sends the secrets of this server to another one, and stores those of the response.
func (k *Keys) mergeWith(ctx context.Context, server *logv1.Node, req *hostv1.MergeKeyringsRequest) error {
	resp, err := k.client.service(server.Address, noObject).MergeKeyrings(ctx, req)
	if err != nil {
		return callError(server, err)
	}
	return k.keyring.AddSecrets(resp.Secrets)
}

// mostVotersSucceeded reports whether more than half of the voters have no failure. failures[i] belongs to servers[i].
func mostVotersSucceeded(servers []*logv1.Node, failures []error) bool {
	var voters, succeeded int
	for i, server := range servers {
		if server.Server != logv1.ServerState_SERVER_STATE_VOTER {
			continue
		}
		voters++
		if failures[i] == nil {
			succeeded++
		}
	}
	return 2*succeeded > voters
}

// secretsAndState returns the secrets of this server, and a state that is newer than they are. So the state has
// no server that was evicted before one of the secrets was created.
func (k *Keys) secretsAndState(ctx context.Context) ([]string, *cluster.State, error) {
	secrets, err := k.keyring.Secrets()
	if err != nil {
		return nil, nil, err
	}
	view, err := k.store.State(ctx, linearizableRead)
	return secrets, view, err
}

// AwaitSecrets returns when a server that has started or joined has the secrets of the others, or when ctx ends.
func (k *Keys) AwaitSecrets(ctx context.Context) {
	for pause := firstMergePause; ; pause = min(2*pause, maxMergePause) {
		if !ctxtime.Sleep(ctx, pause) {
			return
		}

		if err := k.mergeKeyrings(ctx); err != nil {
			continue
		}
		secrets, _ := k.keyring.Secrets() // after an error, the next round reads the file again
		if len(secrets) > 0 {
			return
		}
	}
}

func (s service) MergeKeyrings(ctx context.Context, req *hostv1.MergeKeyringsRequest) (*hostv1.MergeKeyringsResponse, error) {
	self := s.store.Identity()
	if !self.Server {
		return nil, errNotServer
	}
	secrets, view, err := s.keys.secretsAndState(ctx)
	if err != nil {
		return nil, err
	}

	// The gate may have decided by an older state. An evicted server must not get the secrets that replace its own.
	callerID := gate.CallerOf(ctx).Node.GetId()
	isTrusted := slices.ContainsFunc(trustedServers(view), func(server *logv1.Node) bool { return server.Id == callerID })
	if req.ClusterId != self.ClusterID || !isTrusted {
		return nil, apierr.PermissionDenied("the caller is not a server of this cluster", "")
	}

	if err := s.keys.keyring.AddSecrets(req.Secrets); err != nil {
		return nil, refusal(err)
	}
	// A merge also follows each replacement of the CA. After a failure, the daemon tries again, and logs an error.
	_ = s.keys.Renew(ctx)
	err = s.keys.arrangeKeyring(view)
	return &hostv1.MergeKeyringsResponse{Secrets: secrets}, refusal(err)
}
