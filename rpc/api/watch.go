package api

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

type watchService struct{ store backend.Store }

// NewWatchService returns WatchService of the public API.
func NewWatchService(store backend.Store) blixardv1connect.WatchServiceHandler {
	return watchService{store}
}

func (s watchService) Watch(ctx context.Context, req *blixardv1.WatchRequest, stream *connect.ServerStream[blixardv1.WatchResponse]) error {
	return s.streamWatch(ctx, req, stream.Send)
}

func (s watchService) streamWatch(ctx context.Context, req *blixardv1.WatchRequest, send func(*blixardv1.WatchResponse) error) error {
	if len(req.Kinds) == 0 || slices.Contains(req.Kinds, blixardv1.Kind_KIND_UNSPECIFIED) {
		return apierr.Invalid("kinds", "the request has nothing to watch", "use at least one kind, such as KIND_VM")
	}
	if slices.Contains(req.Kinds, blixardv1.Kind_KIND_FLOATING_ADDRESS) {
		return apierr.Invalid("kinds", "floating addresses can't be watched", "watch KIND_EVENT: each change of an address has an event")
	}
	if err := apierr.From(vmspec.ValidateLabels("labels", req.Labels)); err != nil {
		return err
	}
	if req.Name != "" && !slices.Contains(req.Kinds, blixardv1.Kind_KIND_IMAGE) { // names of images have other rules
		if err := apierr.From(vmspec.ValidateName(req.Name)); err != nil {
			return err
		}
	}
	return s.streamChanges(ctx, req,
		func(after uint64, changes cluster.News, view *cluster.State) ([]*blixardv1.WatchResponse, bool) {
			step := &watchStep{request: req, after: after, last: &blixardv1.WatchResponse{}}
			step.list = []*blixardv1.WatchResponse{step.last}
			step.addChanges(changes, view)
			step.last.Revision = view.Revision()
			return step.list, step.hasChanges
		}, send)
}

// watchStep collects the changes between two revisions, in messages of at most maxWatchItems
// resources and about maxMessageBytes bytes.
type watchStep struct {
	request    *blixardv1.WatchRequest
	after      uint64
	list       []*blixardv1.WatchResponse
	last       *blixardv1.WatchResponse
	count      int
	bytes      int
	hasChanges bool
}

func (w *watchStep) addChanges(changes cluster.News, view *cluster.State) {
	for _, r := range changes.Removed {
		if kind := blixardv1.Kind(r.Kind); slices.Contains(w.request.Kinds, kind) && w.matchesName(r.Name) {
			w.addRemoval(resource.Removal(r))
		}
	}
	var add []func()
	add = appendMatching(add, w, blixardv1.Kind_KIND_VM, changes.VMs, func(vm *logv1.VM) func() {
		return itemAdder(w, resource.VMIn(view, vm), func(to *blixardv1.WatchResponse) *[]*blixardv1.VM { return &to.Vms })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_NODE, changes.Nodes, func(n *logv1.Node) func() {
		return itemAdder(w, resource.Node(view, n), func(to *blixardv1.WatchResponse) *[]*blixardv1.Node { return &to.Nodes })
	})
	volumes := changes.Volumes
	add = appendMatching(add, w, blixardv1.Kind_KIND_VOLUME, volumes, func(v *logv1.ClusterVolume) func() {
		return itemAdder(w, resource.Volume(view, v), func(to *blixardv1.WatchResponse) *[]*blixardv1.Volume { return &to.Volumes })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_NETWORK, changes.Networks, func(n *logv1.ClusterNetwork) func() {
		return itemAdder(w, networkIn(view, n), func(to *blixardv1.WatchResponse) *[]*blixardv1.Network { return &to.Networks })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_SNAPSHOT, changes.Snapshots, func(p *logv1.VMSnapshot) func() {
		return itemAdder(w, resource.Snapshot(p), func(to *blixardv1.WatchResponse) *[]*blixardv1.Snapshot { return &to.Snapshots })
	})
	add = appendMatching(add, w, blixardv1.Kind_KIND_IMAGE, changes.Images, func(a *logv1.ArtifactRecord) func() {
		return itemAdder(w, resource.Image(a, nameIn(view)), func(to *blixardv1.WatchResponse) *[]*blixardv1.Image { return &to.Images })
	})
	for _, f := range add { // after all removals: a name can be used again
		f()
	}
	for _, e := range changes.Events {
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
		labels := r.GetTags().GetLabels()
		relabelled := r.GetTags().GetLabelsRevision() > w.after
		if n, ok := any(r).(*logv1.Node); ok {
			// also by a restart of the node
			labels = placement.HostLabels(n)
			relabelled = true
		}
		matching := matchesLabels(labels, w.request.Labels)
		left := relabelled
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
		if w.count == maxWatchItems || w.count > 0 && w.bytes+size > maxMessageBytes {
			w.last = &blixardv1.WatchResponse{}
			w.count = 0
			w.bytes = 0
			w.list = append(w.list, w.last)
		}
		w.count = w.count + 1
		w.bytes = w.bytes + size
		w.hasChanges = true
		to := in(w.last)
		*to = append(*to, item)
	}
}

// NewWatchHandler returns the handler for gate.WatchPath.
func NewWatchHandler(store backend.Store) http.Handler {
	return http.HandlerFunc(watchService{store}.serveJSONLines)
}

func (s watchService) serveJSONLines(w http.ResponseWriter, r *http.Request) {
	req, err := watchQuery(r.URL.Query())
	started := false
	if err == nil {
		err = s.streamWatch(r.Context(), req, func(step *blixardv1.WatchResponse) error {
			gate.HideVariables(r.Context(), step)
			b, err := marshalJSON(step)
			if err != nil {
				return err
			}
			if !started {
				w.Header().Set("Content-Type", "application/jsonl")
				w.Header().Set("X-Accel-Buffering", "no")
				started = true
			}
			if _, err = w.Write(append(b, '\n')); err == nil {
				err = http.NewResponseController(w).Flush()
			}
			return err
		})
	}
	err = apierr.Cause(r.Context(), err)
	if started { // too late for an HTTP status
		if detail, _ := apierr.Refused(err); detail != nil {
			b, _ := marshalJSON(apierr.PublicDetail(detail))
			fmt.Fprintf(w, "{\"error\":%s}\n", b)
		}
		return
	}
	connect.NewErrorWriter().Write(w, r, gate.WireError(gate.WatchPath, err))
}

// watchQuery reads ?kind=vm&label=app=web&name=web&revision=5.
func watchQuery(q map[string][]string) (*blixardv1.WatchRequest, error) {
	req := &blixardv1.WatchRequest{Labels: map[string]string{}}
	invalid := func(field, value, advice string) error {
		return apierr.Invalid(field, fmt.Sprintf("%.100q is not valid", value), advice)
	}
	for key, values := range q {
		for _, v := range values {
			switch key {
			case "revision":
				n, err := strconv.ParseUint(v, 10, 64)
				if err != nil {
					return nil, invalid(key, v, "use the revision of a list")
				}
				req.Revision = n
			case "kind":
				kind, ok := blixardv1.Kind_value["KIND_"+strings.ToUpper(v)]
				if !ok {
					return nil, invalid(key, v, "use vm, node, volume, network, snapshot, image or event")
				}
				req.Kinds = append(req.Kinds, blixardv1.Kind(kind))
			case "label":
				name, value, ok := strings.Cut(v, "=")
				if !ok {
					return nil, invalid(key, v, "use NAME=VALUE")
				}
				req.Labels[name] = value
			case "name":
				req.Name = v
			case "node":
				req.Node = v
			default:
				return nil, invalid(key, v, "use kind, label, name, node and revision")
			}
		}
	}
	return req, nil
}

const (
	// watchHeartbeat is the interval of heartbeats, each of which confirms that the server reaches a quorum.
	// quorumReadTimeout limits that check.
	watchHeartbeat    = 5 * time.Second
	quorumReadTimeout = 4 * time.Second
	// watchPause is how long changes are batched before they are sent.
	watchPause = 50 * time.Millisecond
	// maxWatchItems is the largest number of items in one message.
	maxWatchItems = 500
)

// streamChanges sends what changed after a revision, and then every later change. messages returns the
// messages of one step, and whether there is more in them than the revision. A message with the
// revision alone is sent every watchHeartbeat.
func (s watchService) streamChanges(
	ctx context.Context, req *blixardv1.WatchRequest,
	messages func(after uint64, changes cluster.News, view *cluster.State) (list []*blixardv1.WatchResponse,
		hasChanges bool), send func(*blixardv1.WatchResponse) error,
) error {
	view, err := s.readWithQuorum(ctx)
	if err != nil {
		return err
	}
	revision := req.Revision
	if revision > view.Revision() {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "revision",
			fmt.Sprintf("the cluster is at revision %d, and has not reached %d", view.Revision(), revision),
			"the revision is from another cluster, or from before a restore: begin with a List, or from 0")
	}
	after := revision
	beat := time.Time{}
	for {
		changes, ok := newsFor(req, view, after)
		if !ok {
			return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_COMPACTED, "revision",
				fmt.Sprintf("some changes since revision %d are no longer kept", after), "begin again with a List, or from 0")
		}
		list, hasChanges := messages(after, changes, view)
		if due := time.Since(beat) >= watchHeartbeat; due || hasChanges {
			if due {
				beat = time.Now()
			}
			for _, p := range list {
				if err := send(p); err != nil {
					return err
				}
			}
		}
		after = view.Revision()
		if view, err = s.nextView(ctx, after, beat.Add(watchHeartbeat)); err != nil {
			return err
		}
	}
}

// newsFor is like State.Since. From revision 0, a watch visits only the resources of its kinds, and uses the indexes for its filters.
func newsFor(req *blixardv1.WatchRequest, view *cluster.State, after uint64) (n cluster.News, ok bool) {
	events := slices.Contains(req.Kinds, blixardv1.Kind_KIND_EVENT)
	if after != 0 {
		return view.Since(after, events)
	}
	terms := append(index.Labels(req.Labels), index.Listed)
	for _, kind := range slices.Compact(slices.Sorted(slices.Values(req.Kinds))) {
		switch {
		case req.Name != "":
			n.Add(view, view.Resource(logv1.Kind(kind), req.Name))
		case kind == blixardv1.Kind_KIND_VM:
			for vm := range candidateVMs(view, "", &blixardv1.ListVMsRequest{Node: req.Node, Labels: req.Labels}) {
				n.Add(view, vm)
			}
		case kind == blixardv1.Kind_KIND_NODE:
			n.Nodes = slices.Collect(cluster.Find[*logv1.Node](view, "", terms...))
		case kind == blixardv1.Kind_KIND_VOLUME:
			n.Volumes = slices.Collect(cluster.Find[*logv1.ClusterVolume](view, "", terms...))
		case kind == blixardv1.Kind_KIND_NETWORK:
			n.Networks = slices.Collect(cluster.Find[*logv1.ClusterNetwork](view, "", terms...))
		case kind == blixardv1.Kind_KIND_SNAPSHOT:
			n.Snapshots = slices.Collect(cluster.Find[*logv1.VMSnapshot](view, "", terms...))
		case kind == blixardv1.Kind_KIND_IMAGE:
			n.Images = slices.Collect(cluster.Find[*logv1.ArtifactRecord](view, "", terms...))
		}
	}
	view.Events(0, func(e *logv1.Event) bool {
		if events {
			n.Events = append(n.Events, e)
		}
		return events
	})
	return n, true
}

// nextView returns the local state once its revision exceeds after. If nothing changes until beat,
// nextView returns the result of a linearizable read.
func (s watchService) nextView(ctx context.Context, after uint64, beat time.Time) (*cluster.State, error) {
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-time.After(watchPause):
	}
	wait, cancel := context.WithDeadline(ctx, beat)
	defer cancel()
	view, err := s.store.Await(wait, after)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case wait.Err() == nil && err == nil && view.Revision() > after:
		return view, nil
	}
	select { // Await may return slightly early
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-time.After(time.Until(beat)):
	}
	return s.readWithQuorum(ctx)
}

// readWithQuorum does a linearizable read, which proves that this server is up to date.
func (s watchService) readWithQuorum(ctx context.Context) (*cluster.State, error) {
	ctx, cancel := context.WithTimeout(ctx, quorumReadTimeout)
	defer cancel()
	return s.store.State(ctx, false)
}
