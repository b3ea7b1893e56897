package rpc

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

// watchService is WatchService of the public API.
type watchService struct{ *Server }

func (s watchService) Watch(ctx context.Context, req *blixardv1.WatchRequest, stream *connect.ServerStream[blixardv1.WatchResponse]) error {
	return apierr.Wire(s.streamWatch(ctx, req, stream.Send), "")
}

func (s watchService) streamWatch(ctx context.Context, m *blixardv1.WatchRequest, send func(*blixardv1.WatchResponse) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.stopping, cancel)()
	if len(m.Kinds) == 0 || slices.Contains(m.Kinds, blixardv1.Kind_KIND_UNSPECIFIED) {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "kinds", "the request has nothing to watch", "use at least one kind, such as KIND_VM")
	}
	if err := refusalError(vmspec.ValidateLabels("labels", m.Labels)); err != nil {
		return err
	}
	if m.Name != "" && !slices.Contains(m.Kinds, blixardv1.Kind_KIND_IMAGE) { // names of images have other rules
		if err := refusalError(vmspec.ValidateName(m.Name)); err != nil {
			return err
		}
	}
	err := streamChanges(ctx, s, m.Revision, slices.Contains(m.Kinds, blixardv1.Kind_KIND_EVENT),
		func(after uint64, news cluster.News, view *cluster.State) ([]*blixardv1.WatchResponse, bool) {
			step := &watchStep{request: m, after: after, last: &blixardv1.WatchResponse{}}
			step.list = []*blixardv1.WatchResponse{step.last}
			step.addChanges(news, view)
			step.last.Revision = view.Revision()
			return step.list, step.hasChanges
		}, send)
	if s.stopping.Err() != nil {
		return s.stoppingError()
	}
	return err
}

// watchStep collects the changes between two revisions, in messages of at most watchPiece
// resources and about maxAnswer bytes.
type watchStep struct {
	request    *blixardv1.WatchRequest
	after      uint64
	list       []*blixardv1.WatchResponse
	last       *blixardv1.WatchResponse
	count      int
	bytes      int
	hasChanges bool
}

func (w *watchStep) addChanges(news cluster.News, view *cluster.State) {
	for _, r := range news.Removed {
		if kind := blixardv1.Kind(r.Kind); slices.Contains(w.request.Kinds, kind) && w.matchesName(r.Name) {
			w.addRemoval(resource.Removal(r))
		}
	}
	var add []func()
	add = appendMatching(add, w, blixardv1.Kind_KIND_VM, news.VMs, func(vm *logv1.VM) func() {
		return itemAdder(w, resource.VM(vm, nameIn(view)), func(to *blixardv1.WatchResponse) *[]*blixardv1.VM { return &to.Vms })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_NODE, news.Nodes, func(n *logv1.Node) func() {
		return itemAdder(w, resource.Node(n, view.Unready(n)), func(to *blixardv1.WatchResponse) *[]*blixardv1.Node { return &to.Nodes })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_VOLUME, news.Volumes, func(v *logv1.ClusterVolume) func() {
		return itemAdder(w, resource.Volume(v, view.VolumeUses), func(to *blixardv1.WatchResponse) *[]*blixardv1.Volume { return &to.Volumes })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_NETWORK, news.Networks, func(n *logv1.ClusterNetwork) func() {
		return itemAdder(w, networkIn(view, n), func(to *blixardv1.WatchResponse) *[]*blixardv1.Network { return &to.Networks })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_SNAPSHOT, news.Snapshots, func(p *logv1.VMSnapshot) func() {
		return itemAdder(w, resource.Snapshot(p), func(to *blixardv1.WatchResponse) *[]*blixardv1.Snapshot { return &to.Snapshots })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_IMAGE, news.Images, func(a *logv1.ArtifactRecord) func() {
		return itemAdder(w, resource.Image(a, nameIn(view)), func(to *blixardv1.WatchResponse) *[]*blixardv1.Image { return &to.Images })
	})
	for _, f := range add { // after all removals: a name can be used again
		f()
	}
	for _, e := range news.Events {
		if w.matchesName(e.Vm) && (w.request.Node == "" || w.request.Node == e.Node) {
			itemAdder(w, resource.Event(e), func(to *blixardv1.WatchResponse) *[]*blixardv1.Event { return &to.Events })()
		}
	}
}

func (w *watchStep) matchesName(name string) bool {
	return w.request.Name == "" || w.request.Name == name
}

// appendMatching appends a function for each matching resource, which adds it to the step. A
// resource that has lost the labels of the request is removed, and so is a VM that has left its
// node.
func appendMatching[R interface {
	cluster.Resource
	GetName() string
}](list []func(), w *watchStep, kind blixardv1.Kind, changed []R, add func(R) func()) []func() {
	if !slices.Contains(w.request.Kinds, kind) {
		return list
	}
	for _, r := range changed {
		labels, relabelled := r.GetTags().GetLabels(), r.GetTags().GetLabelsRevision() > w.after
		if n, ok := any(r).(*logv1.Node); ok {
			labels, relabelled = cluster.LabelsOf(n), true // also by a restart of the node
		}
		matching, left := matchesLabels(labels, w.request.Labels), relabelled
		if vm, ok := any(r).(*logv1.VM); ok && w.request.Node != "" {
			matching = matching && vm.GetPlacement().GetNode() == w.request.Node
			left = left || vm.Placement == nil || vm.AssignmentRevision > w.after
		}
		switch {
		case !w.matchesName(r.GetName()):
		case matching:
			list = append(list, add(r))
		case w.after != 0 && left:
			w.addRemoval(&blixardv1.Removal{Kind: kind, Name: r.GetName(), Uid: cluster.UIDOf(r)})
		}
	}
	return list
}

func (w *watchStep) addRemoval(r *blixardv1.Removal) {
	itemAdder(w, r, func(to *blixardv1.WatchResponse) *[]*blixardv1.Removal { return &to.Removed })()
}

// itemAdder returns a function that adds an item to a list of the last message that has room.
func itemAdder[M proto.Message](w *watchStep, item M, in func(*blixardv1.WatchResponse) *[]M) func() {
	return func() {
		size := proto.Size(item)
		if w.count == watchPiece || w.count > 0 && w.bytes+size > maxAnswer {
			w.last, w.count, w.bytes = &blixardv1.WatchResponse{}, 0, 0
			w.list = append(w.list, w.last)
		}
		w.count, w.bytes, w.hasChanges = w.count+1, w.bytes+size, true
		to := in(w.last)
		*to = append(*to, item)
	}
}

// watchPath serves Watch as JSON, with one message per line.
const watchPath = "/v1/watch"

func (s watchService) serveJSONLines(w http.ResponseWriter, r *http.Request) {
	m, err := watchQuery(r.URL.Query())
	begun := false
	if err == nil {
		err = s.streamWatch(r.Context(), m, func(step *blixardv1.WatchResponse) error {
			b, err := marshalJSON(step)
			if err != nil {
				return err
			}
			if !begun {
				w.Header().Set("Content-Type", "application/jsonl")
				w.Header().Set("X-Accel-Buffering", "no")
				begun = true
			}
			if _, err = w.Write(append(b, '\n')); err == nil {
				err = http.NewResponseController(w).Flush()
			}
			return err
		})
	}
	if begun { // too late for an HTTP status
		if detail, _ := apierr.Refused(explainEnd(r.Context(), err)); detail != nil {
			b, _ := marshalJSON(apierr.PublicDetail(detail))
			fmt.Fprintf(w, "{\"error\":%s}\n", b)
		}
		return
	}
	connect.NewErrorWriter().Write(w, r, publicError(apierr.Wire(err, "")))
}

// watchQuery reads ?kind=vm&label=app=web&name=web&revision=5.
func watchQuery(q map[string][]string) (*blixardv1.WatchRequest, error) {
	m := &blixardv1.WatchRequest{Labels: map[string]string{}}
	bad := func(field, value, advice string) error {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, field, fmt.Sprintf("%.100q is not valid", value), advice)
	}
	for key, values := range q {
		for _, v := range values {
			switch key {
			case "revision":
				n, err := strconv.ParseUint(v, 10, 64)
				if err != nil {
					return nil, bad(key, v, "use the revision of a list")
				}
				m.Revision = n
			case "kind":
				kind, ok := blixardv1.Kind_value["KIND_"+strings.ToUpper(v)]
				if !ok {
					return nil, bad(key, v, "use vm, node, volume, network, snapshot, image or event")
				}
				m.Kinds = append(m.Kinds, blixardv1.Kind(kind))
			case "label":
				name, value, ok := strings.Cut(v, "=")
				if !ok {
					return nil, bad(key, v, "use NAME=VALUE")
				}
				m.Labels[name] = value
			case "name":
				m.Name = v
			case "node":
				m.Node = v
			default:
				return nil, bad(key, v, "use kind, label, name, node and revision")
			}
		}
	}
	return m, nil
}
