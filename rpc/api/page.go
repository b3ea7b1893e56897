package api

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"iter"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
)

const (
	maxPage = 1000
	// maxMessageBytes is the size in bytes at which a page or a message of a watch ends. Ordinary gRPC
	// clients refuse messages of more than 4 MiB.
	maxMessageBytes = 1 << 20
)

// pageRequest asks for a page of a list.
type pageRequest interface {
	GetPageSize() uint32
	GetPageToken() string
	GetStale() bool
}

// page is a part of a list. All pages have the revision of the first one. So a Watch from
// there also returns what changed behind a page that was already read.
type page[T proto.Message] struct {
	items    []T
	next     string
	revision uint64
}

// listPage fills a page. each calls add for every item whose key comes after the given one, until
// add returns false.
func listPage[T proto.Message](
	ctx context.Context, store backend.Store, req pageRequest,
	each func(view *cluster.State, after string, add func(key string, item T) bool),
) (*page[T], error) {
	if err := validatePageRequest(req); err != nil {
		return nil, err
	}
	after, firstRevision, err := parsePageToken(req.GetPageToken())
	if err != nil {
		return nil, err
	}
	view, err := stateAtLeast(ctx, store, req.GetStale(), firstRevision)
	if err != nil {
		return nil, err
	}

	p := &page[T]{revision: cmp.Or(firstRevision, view.Revision())}
	maxItems := cmp.Or(int(req.GetPageSize()), maxPage)
	lastKey := after
	bytes := 0
	caller := gate.CallerOf(ctx)
	each(view, after, func(key string, item T) bool {
		if !caller.MaySelect(item, selectorOf(req)) {
			return true
		}

		bytes += proto.Size(item)
		isTooLarge := len(p.items) > 0 && bytes > maxMessageBytes // the first item always fits
		if len(p.items) == maxItems || isTooLarge {
			p.next = pageToken(lastKey, p.revision)
			return false
		}

		p.items = append(p.items, item)
		lastKey = key
		return true
	})
	return p, nil
}

func validatePageRequest(req pageRequest) error {
	if req.GetPageSize() > maxPage {
		return apierr.Invalid("page_size", fmt.Sprintf("%d is too many", req.GetPageSize()), "use at most 1000, and follow next_page_token")
	}
	return apierr.From(vmspec.ValidateLabels("labels", selectorOf(req)))
}

// selectorOf returns the labels that each item of a list must have.
func selectorOf(req pageRequest) map[string]string {
	if filtered, ok := req.(interface{ GetLabels() map[string]string }); ok {
		return filtered.GetLabels()
	}
	return nil
}

// stateAtLeast is like Store.State, but does a linearizable read if this server has not reached a revision. Another
// server may have returned the first page.
func stateAtLeast(ctx context.Context, store backend.Store, stale bool, revision uint64) (*cluster.State, error) {
	view, err := store.State(ctx, stale)
	if err != nil {
		return nil, err
	}
	if view.Revision() < revision {
		return store.State(ctx, backend.Linearizable)
	}
	return view, nil
}

// listed yields the resources of a list that have some labels and further terms, after a name.
func listed[M proto.Message](view *cluster.State, after string, labels map[string]string, terms ...index.SearchTerm) iter.Seq[M] {
	all := append(index.Labels(labels), terms...)
	all = append(all, index.Listed)
	return cluster.Find[M](view, after, all...)
}

// matchesFilter reports whether a value passes a filter of a request. An empty filter accepts each value.
func matchesFilter(value, filter string) bool {
	return filter == "" || value == filter
}

func matchesLabels(have, want map[string]string) bool {
	for k, v := range want {
		if got, ok := have[k]; !ok || got != v {
			return false
		}
	}
	return true
}

// tokenRevisionBytes is the length of the revision at the beginning of a page token.
const tokenRevisionBytes = 8

// pageToken encodes the revision of a list, followed by the key of the last item on a page.
func pageToken(key string, revision uint64) string {
	token := binary.BigEndian.AppendUint64(nil, revision)
	token = append(token, key...)
	return base64.RawURLEncoding.EncodeToString(token)
}

// parsePageToken returns the key of the last item on the page before, and the list's revision.
func parsePageToken(token string) (key string, revision uint64, err error) {
	if token == "" {
		return "", 0, nil
	}

	decoded, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil || len(decoded) <= tokenRevisionBytes {
		return "", 0, apierr.Invalid("page_token", "no list has returned this token", "use next_page_token unchanged, or start again without one")
	}
	return string(decoded[tokenRevisionBytes:]), binary.BigEndian.Uint64(decoded), nil
}
