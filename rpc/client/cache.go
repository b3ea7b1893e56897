package client

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Resource is a VM, Node, Volume, Network, Snapshot or Image of the public API.
type Resource interface {
	proto.Message
	GetName() string
	GetUid() string
}

// Cache is a local copy of the resources that a watch returns. A controller reads the copy,
// changes what is not as it should be, and waits for the next revision:
//
//	cache := client.NewCache()
//	go cache.Run(ctx, c, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}})
//	for revision := uint64(0); ; {
//		revision, err = cache.Next(ctx, revision)
//		for _, vm := range client.Cached[*blixardv1.VM](cache) {
//			...
//		}
//	}
type Cache struct {
	mu       sync.Mutex
	items    map[cacheKey]Resource
	revision uint64
	newer    chan struct{} // closed when revision grows
}

// cacheKey is a type of resource and a uid.
type cacheKey struct {
	kind protoreflect.FullName
	uid  string
}

// NewCache returns an empty cache.
func NewCache() *Cache {
	return &Cache{items: map[cacheKey]Resource{}, newer: make(chan struct{})}
}

// Run keeps the copy up to date until ctx ends or a server refuses the request. When the
// cluster no longer has all changes since the last revision, Run reads everything again.
func (k *Cache) Run(ctx context.Context, c *Client, req *blixardv1.WatchRequest) error {
	for {
		isFirstStep := true
		err := c.FollowResources(ctx, req, func(step *blixardv1.WatchResponse) error {
			k.applyStep(step, isFirstStep)
			isFirstStep = false
			return nil
		})
		if detail := ErrorDetail(err); ctx.Err() != nil || vocab.ErrorReasonOf(detail) != vocab.ErrorCompacted {
			return err
		}
	}
}

// applyStep changes the copy, and wakes the callers of Next. The first step of a watch has all resources.
func (k *Cache) applyStep(step *blixardv1.WatchResponse, isFirstStep bool) {
	k.mu.Lock()
	defer k.mu.Unlock()

	if isFirstStep {
		clear(k.items)
	}
	for _, r := range step.Removed {
		delete(k.items, cacheKey{kinds[r.Kind], r.Uid})
	}
	storeResources(k, step.Vms)
	storeResources(k, step.Nodes)
	storeResources(k, step.Volumes)
	storeResources(k, step.Networks)
	storeResources(k, step.Snapshots)
	storeResources(k, step.Images)

	k.revision = step.Revision
	close(k.newer)
	k.newer = make(chan struct{})
}

var kinds = map[blixardv1.Kind]protoreflect.FullName{
	blixardv1.Kind_KIND_VM:       kindOf(&blixardv1.VM{}),
	blixardv1.Kind_KIND_NODE:     kindOf(&blixardv1.Node{}),
	blixardv1.Kind_KIND_VOLUME:   kindOf(&blixardv1.Volume{}),
	blixardv1.Kind_KIND_NETWORK:  kindOf(&blixardv1.Network{}),
	blixardv1.Kind_KIND_SNAPSHOT: kindOf(&blixardv1.Snapshot{}),
	blixardv1.Kind_KIND_IMAGE:    kindOf(&blixardv1.Image{}),
}

func kindOf(r Resource) protoreflect.FullName { return r.ProtoReflect().Descriptor().FullName() }

func storeResources[R Resource](k *Cache, list []R) {
	for _, r := range list {
		k.items[cacheKey{kindOf(r), r.GetUid()}] = r
	}
}

// Next returns the revision of the copy as soon as it is greater than after. To wait until the copy has a
// change of its own, a controller passes the revision of that change minus 1.
func (k *Cache) Next(ctx context.Context, after uint64) (uint64, error) {
	for {
		k.mu.Lock()
		revision := k.revision
		newer := k.newer
		k.mu.Unlock()
		if revision > after {
			return revision, nil
		}

		select {
		case <-newer:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// Cached returns the resources of a type in the order of their names. They must not be changed.
func Cached[R Resource](k *Cache) (list []R) {
	k.mu.Lock()
	defer k.mu.Unlock()

	for _, r := range k.items {
		if typed, ok := r.(R); ok {
			list = append(list, typed)
		}
	}

	slices.SortFunc(list, func(a, b R) int {
		return cmp.Or(cmp.Compare(a.GetName(), b.GetName()), cmp.Compare(a.GetUid(), b.GetUid()))
	})
	return list
}
