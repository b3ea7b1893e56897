package guestconn

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// This file gets the values of a VM's secrets from the servers, and keeps them in the memory of its host.
//
// No value is written to a file. A VM can therefore restart while no server responds, but only as long as the daemon runs.

// FetchSecret returns the value of a secret for the VM with a uid.
type FetchSecret func(ctx context.Context, uid, name string) ([]byte, error)

// ErrSecretDenied is the error of a FetchSecret that the servers have refused.
var ErrSecretDenied = errors.New("this host does not run a VM that uses the secret")

// How long a start waits for the servers: if it has no value, and if it has that of an earlier start.
const (
	firstFetchTimeout = 30 * time.Second
	refreshTimeout    = 5 * time.Second
)

// SecretCache has the values of one VM. The methods may be called concurrently.
type SecretCache struct {
	uid   string
	fetch FetchSecret
	log   *slog.Logger

	mu     sync.Mutex
	values map[string][]byte
}

// NewSecretCache returns an empty cache. With a nil fetch, each value is denied.
func NewSecretCache(uid string, fetch FetchSecret, log *slog.Logger) *SecretCache {
	if fetch == nil {
		fetch = func(context.Context, string, string) ([]byte, error) { return nil, ErrSecretDenied }
	}
	return &SecretCache{uid: uid, fetch: fetch, log: log, values: map[string][]byte{}}
}

// Refresh gets the present values for a start, and drops all others. If no server returns a value, the previous one stays.
func (c *SecretCache) Refresh(ctx context.Context, mounts []*blixardv1.SecretMount) error {
	c.dropUnused(mounts)

	refreshCtx, cancelRefresh := context.WithTimeout(ctx, refreshTimeout)
	defer cancelRefresh()
	c.refreshCached(refreshCtx, mounts)

	// Get fetches the values that the cache does not have.
	fetchCtx, cancelFetch := context.WithTimeout(ctx, firstFetchTimeout)
	defer cancelFetch()
	_, err := c.Get(fetchCtx, mounts)
	return err
}

func (c *SecretCache) dropUnused(mounts []*blixardv1.SecretMount) {
	used := map[string]bool{}
	for _, mount := range mounts {
		used[mount.Secret] = true
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.values, func(name string, _ []byte) bool { return !used[name] })
}

// refreshCached tries once to get each value that the cache already has.
func (c *SecretCache) refreshCached(ctx context.Context, mounts []*blixardv1.SecretMount) {
	for _, mount := range mounts {
		name := mount.Secret
		if c.value(name) == nil {
			continue
		}
		value, err := c.fetch(ctx, c.uid, name)
		if err != nil {
			c.log.Warn("failed to get a secret; the VM gets the value of its last start", "uid", c.uid, "secret", name, "err", err)
			continue
		}

		c.mu.Lock()
		c.values[name] = value
		c.mu.Unlock()
	}
}

// Get returns the secrets for a guest's agent. Get fetches the missing values, with retries until ctx ends or the servers refuse.
func (c *SecretCache) Get(ctx context.Context, mounts []*blixardv1.SecretMount) (list []agent.Secret, err error) {
	for _, mount := range mounts {
		if err := c.ensure(ctx, mount.Secret); err != nil {
			return nil, fmt.Errorf("get the secret %s: %w", mount.Secret, err)
		}

		mode, _ := bootspec.SecretMode(mount)
		list = append(list, agent.Secret{
			Name:     mount.Secret,
			Value:    c.value(mount.Secret),
			Variable: mount.Variable,
			Path:     bootspec.SecretPath(mount),
			UID:      mount.Uid,
			GID:      mount.Gid,
			Mode:     mode,
		})
	}
	return list, nil
}

func (c *SecretCache) value(name string) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.values[name]
}

// ensure fetches a value, with retries, unless the cache has it.
func (c *SecretCache) ensure(ctx context.Context, name string) error {
	const maxPause = 10 * time.Second

	var failure error
	pause := 200 * time.Millisecond
	for c.value(name) == nil {
		value, err := c.fetch(ctx, c.uid, name)
		if err == nil {
			c.storeIfMissing(name, value) // a start may have fetched a newer one
			return nil
		}
		if errors.Is(err, ErrSecretDenied) {
			return err
		}

		// The end of ctx must not hide the error of an earlier attempt.
		if failure == nil || ctx.Err() == nil {
			failure = err
		}
		if !ctxtime.Sleep(ctx, pause) {
			return failure
		}
		pause = min(2*pause, maxPause)
	}
	return nil
}

func (c *SecretCache) storeIfMissing(name string, value []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.values[name] == nil {
		c.values[name] = value
	}
}
