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
	size     int
	bytes    int
}

// listPage fills a page. each calls add for every item whose key comes after the given one, until
// add returns false.
func listPage[T proto.Message](
	ctx context.Context, store backend.Store, req pageRequest, each func(view *cluster.State, after string, add func(key string, item T) bool),
) (*page[T], error) {
	if req.GetPageSize() > maxPage {
		return nil, apierr.Invalid("page_size", fmt.Sprintf("%d is too many", req.GetPageSize()), "use at most 1000, and follow next_page_token")
	}
	if l, ok := req.(interface{ GetLabels() map[string]string }); ok {
		if err := apierr.From(vmspec.ValidateLabels("labels", l.GetLabels())); err != nil {
			return nil, err
		}
	}
	after, seen, err := parsePageToken(req.GetPageToken())
	if err != nil {
		return nil, err
	}
	view, err := store.State(ctx, req.GetStale())
	if err == nil && view.Revision() < seen {
		view, err = store.State(ctx, false) // this server lags behind that of the first page
	}
	if err != nil {
		return nil, err
	}
	p := &page[T]{revision: cmp.Or(seen, view.Revision()), size: cmp.Or(int(req.GetPageSize()), maxPage)}
	last := after
	each(view, after, func(key string, item T) bool {
		p.bytes += proto.Size(item)
		if n := len(p.items); n == p.size || n > 0 && p.bytes > maxMessageBytes {
			p.next = pageToken(last, p.revision)
			return false
		}
		p.items = append(p.items, item)
		last = key
		return true
	})
	return p, nil
}

// listed yields the resources of a list that have some labels and further terms, after a name.
func listed[M proto.Message](view *cluster.State, after string, labels map[string]string, terms ...index.Term) iter.Seq[M] {
	return cluster.Find[M](view, after, append(append(index.Labels(labels), terms...), index.Listed)...)
}

func matchesLabels(have, want map[string]string) bool {
	for k, v := range want {
		if got, ok := have[k]; !ok || got != v {
			return false
		}
	}
	return true
}

func pageToken(name string, revision uint64) string {
	return base64.RawURLEncoding.EncodeToString(append(binary.BigEndian.AppendUint64(nil, revision), name...))
}

// parsePageToken returns the key of the last item on the page before, and the list's revision.
func parsePageToken(token string) (key string, revision uint64, err error) {
	if token == "" {
		return "", 0, nil
	}
	b, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil || len(b) <= 8 {
		return "", 0, apierr.Invalid("page_token", "no list has returned this token", "use next_page_token unchanged, or start again without one")
	}
	return string(b[8:]), binary.BigEndian.Uint64(b), nil
}
