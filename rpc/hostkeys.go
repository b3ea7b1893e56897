package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/hostkey"
)

// SSH host keys are encrypted and decrypted here, outside of the deterministic node. So no log
// entry, backup or input of a node contains one in clear text.
const (
	// hostKeyPath returns a private key to the host of its VM.
	hostKeyPath = "/blixard.internal/v1/host-key"
	// keyringPath merges the keyrings of two servers.
	keyringPath = "/blixard.internal/v1/keyring"

	maxSecretBytes  = 64 << 10
	keyringPatience = 3 * time.Second
)

func (s flakeService) EnsureHostKey(ctx context.Context, req *blixardv1.EnsureHostKeyRequest) (*blixardv1.HostKey, error) {
	k, err := s.ensureHostKey(ctx, req.Name, req.ReplacePublicKey)
	return toResponse(&blixardv1.HostKey{Name: k.GetVm(), PublicKey: k.GetPublicKey(), AgeRecipient: k.GetAgeRecipient()}, "", err)
}

func (s *Server) ensureHostKey(ctx context.Context, vm, replaces string) (*logv1.HostKey, error) {
	if err := refusalError(vmspec.ValidateName(vm)); err != nil {
		return nil, err
	}
	for {
		view, err := s.readState(ctx, false)
		if err != nil {
			return nil, err
		}
		if found := view.VM(vm); found != nil && (!vmspec.NixBuilt(found.Spec) || found.Deleting) {
			return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "name", "the VM "+vm+" is not a NixOS VM, or is being deleted", "'blixard vm get "+vm+"' shows it")
		}
		if k := view.HostKey(vm); k != nil && k.PublicKey != replaces {
			return k, nil
		}
		if err := require(ctx, cluster.ReachHost); err != nil {
			return nil, err
		}
		if err := s.replicateKeyring(ctx, view); err != nil {
			return nil, err
		}
		key := hostkey.Generate()
		encrypted, err := s.cfg.Keyring.Encrypt(vm, key)
		if err != nil {
			return nil, err
		}
		if _, _, err := s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_SetHostKey{SetHostKey: &logv1.SetHostKeyOp{
			Key: &logv1.HostKey{Vm: vm, PublicKey: key.Public(), AgeRecipient: key.AgeRecipient(), Encrypted: encrypted}, Replaces: replaces,
		}}}); err != nil {
			return nil, err
		}
	}
}

// replicateKeyring makes the secret of this server as durable as the log entry that will depend on it.
func (s *Server) replicateKeyring(ctx context.Context, view *cluster.State) error {
	for {
		before, err := s.cfg.Keyring.Secrets()
		if err != nil {
			return err
		}
		if err := s.mergeKeyrings(ctx, view); err != nil || len(before) > 0 {
			return err
		}
		if err := s.cfg.Keyring.EnsureSecret(); err != nil { // after a restore, no server may have one
			return err
		}
	}
}

func serversOf(view *cluster.State) (list []*logv1.Node) {
	view.Nodes(func(n *logv1.Node) bool {
		if n.Server != logv1.ServerState_SERVER_STATE_UNSPECIFIED && !n.Lost {
			list = append(list, n)
		}
		return true
	})
	return list
}

// mergeKeyrings exchanges secrets with all other servers. mergeKeyrings fails unless most voters have taken part.
func (s *Server) mergeKeyrings(ctx context.Context, view *cluster.State) error {
	ctx, cancel := context.WithTimeout(ctx, keyringPatience)
	defer cancel()
	secrets, err := s.cfg.Keyring.Secrets()
	if err != nil {
		return err
	}
	servers, self := serversOf(view), s.cfg.Backend.Status().Identity
	failures := make([]error, len(servers))
	var wait sync.WaitGroup
	for i, n := range servers {
		if n.Id != self.ID {
			wait.Go(func() {
				theirs, err := s.askForSecret(ctx, n, keyringPath, url.Values{"cluster": {self.ClusterID}}, strings.Join(secrets, "\n"))
				if failures[i] = err; err == nil {
					failures[i] = s.cfg.Keyring.AddSecrets(strings.Fields(string(theirs)))
				}
			})
		}
	}
	wait.Wait()
	voters, merged := 0, 0
	for i, n := range servers {
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER {
			if voters++; failures[i] == nil {
				merged++
			}
		}
	}
	if 2*merged > voters {
		return nil
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", fmt.Sprintf("can't copy %s to most servers: %v", hostkey.KeyringFile, errors.Join(failures...)), "'blixard cluster status' shows the servers")
}

// SyncKeyring returns when a server that has started or joined has the secrets of the others.
func (s *Server) SyncKeyring(ctx context.Context) {
	for pause := 100 * time.Millisecond; ; pause = min(2*pause, 10*time.Second) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		if view, err := s.readState(ctx, true); err == nil && s.mergeKeyrings(ctx, view) == nil {
			if secrets, _ := s.cfg.Keyring.Secrets(); len(secrets) > 0 {
				return
			}
		}
	}
}

func (s *Server) askForSecret(ctx context.Context, server *logv1.Node, path string, q url.Values, body string) ([]byte, error) {
	resp, err := s.askHost(ctx, http.MethodPost, server, path, q, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	return io.ReadAll(io.LimitReader(resp.Body, maxSecretBytes))
}

// sentBy reports whether a request comes from a node.
func (s *Server) sentBy(r *http.Request, n *logv1.Node) bool {
	return n != nil && callerOf(r.Context()).Node.GetId() == n.Id
}

// serveSecret returns a handler for nodes that only servers answer.
func (s *Server) serveSecret(find func(*http.Request) ([]byte, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !s.cfg.Backend.Status().Identity.Server {
			http.Error(w, "this node is not a server", http.StatusMisdirectedRequest)
			return
		}
		secret, err := find(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		_, _ = w.Write(secret) // a caller that is gone asks again
	}
}

func (s *Server) answerKeyring(r *http.Request) ([]byte, error) {
	view, err := s.readState(r.Context(), true)
	if err != nil {
		return nil, err
	}
	if r.URL.Query().Get("cluster") != s.cfg.Backend.Status().Identity.ClusterID || !slices.ContainsFunc(serversOf(view), func(n *logv1.Node) bool { return s.sentBy(r, n) }) {
		return nil, errors.New("the caller is not a server of this cluster")
	}
	theirs, err := io.ReadAll(io.LimitReader(r.Body, maxSecretBytes))
	if err == nil {
		err = s.cfg.Keyring.AddSecrets(strings.Fields(string(theirs)))
	}
	if err != nil {
		return nil, err
	}
	all, err := s.cfg.Keyring.Secrets()
	return []byte(strings.Join(all, "\n")), err
}

func (s *Server) answerHostKey(r *http.Request) ([]byte, error) {
	node, _ := strconv.ParseUint(r.URL.Query().Get("node"), 10, 64)
	return s.decryptHostKey(r.Context(), r.URL.Query().Get("uid"), node, func(n *logv1.Node) bool { return s.sentBy(r, n) })
}

// decryptHostKey returns the private key of a VM to its host.
func (s *Server) decryptHostKey(ctx context.Context, uid string, node uint64, isCaller func(*logv1.Node) bool) ([]byte, error) {
	view, err := s.readState(ctx, false)
	if err != nil {
		return nil, err
	}
	vm := view.VMByUID(uid)
	if !cluster.RunsOn(vm, node) || !isCaller(view.Node(node)) {
		return nil, errors.New("the caller is not the host of the VM")
	}
	record, err := s.ensureHostKey(s.asServer(ctx), vm.Name, "")
	if err != nil {
		return nil, err
	}
	key, err := s.cfg.Keyring.Decrypt(vm.Name, record.Encrypted)
	if errors.Is(err, hostkey.ErrNoSecret) {
		if err := s.mergeKeyrings(ctx, view); err != nil {
			return nil, err
		}
		key, err = s.cfg.Keyring.Decrypt(vm.Name, record.Encrypted)
	}
	if err != nil {
		return nil, fmt.Errorf("%w; restore the file on a server (docs/backup.md), or run 'blixard vm key --replace %s'", err, vm.Name)
	}
	return key.PrivateFile(), nil
}

// FetchHostKey returns the private key of a VM of this node, from the first server that answers.
func (s *Server) FetchHostKey(ctx context.Context, uid string) ([]byte, error) {
	status := s.cfg.Backend.Status()
	if status.Identity.Server {
		return s.decryptHostKey(ctx, uid, status.Identity.ID, func(*logv1.Node) bool { return true })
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
			key, err := s.askForSecret(ctx, n, hostKeyPath, url.Values{"uid": {uid}, "node": {strconv.FormatUint(status.Identity.ID, 10)}}, "")
			results <- result{key, err}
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
