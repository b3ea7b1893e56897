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
	"github.com/blixard/blixard/vmm/ctxtime"
)

type watchService struct{ store backend.Store }

// NewWatchService returns WatchService of the public API.
func NewWatchService(store backend.Store) blixardv1connect.WatchServiceHandler {
	return watchService{store}
}

func (s watchService) Watch(
	ctx context.Context, req *blixardv1.WatchRequest, stream *connect.ServerStream[blixardv1.WatchResponse],
) error {
	return s.streamWatch(ctx, req, stream.Send)
}

// streamWatch sends what changed after the revision of a request, and then every later change. A message with the
// revision alone is sent every watchHeartbeat.
func (s watchService) streamWatch(ctx context.Context, req *blixardv1.WatchRequest, send func(*blixardv1.WatchResponse) error) error {
	if err := validateWatch(req); err != nil {
		return err
	}
	view, err := s.readWithQuorum(ctx)
	if err != nil {
		return err
	}
	if req.Revision > view.Revision() {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "revision",
			fmt.Sprintf("the cluster is at revision %d, and has not reached %d", view.Revision(), req.Revision),
			"the revision is from another cluster, or from before a restore: begin with a List, or from 0")
	}

	after := req.Revision
	var lastBeat time.Time
	for {
		step, err := newWatchStep(gate.CallerOf(ctx), req, view, after)
		if err != nil {
			return err
		}

		isBeatDue := time.Since(lastBeat) >= watchHeartbeat
		if isBeatDue {
			lastBeat = time.Now()
		}
		if isBeatDue || step.hasChanges {
			if err := sendAll(step.messages, send); err != nil {
				return err
			}
		}

		after = view.Revision()
		view, err = s.nextView(ctx, after, lastBeat.Add(watchHeartbeat))
		if err != nil {
			return err
		}
	}
}

func sendAll(messages []*blixardv1.WatchResponse, send func(*blixardv1.WatchResponse) error) error {
	for _, message := range messages {
		if err := send(message); err != nil {
			return err
		}
	}
	return nil
}

func validateWatch(req *blixardv1.WatchRequest) error {
	if len(req.Kinds) == 0 || slices.Contains(req.Kinds, blixardv1.Kind_KIND_UNSPECIFIED) {
		return apierr.Invalid("kinds", "the request has nothing to watch", "use at least one kind, such as KIND_VM")
	}
	if slices.Contains(req.Kinds, blixardv1.Kind_KIND_FLOATING_ADDRESS) {
		return apierr.Invalid("kinds", "floating addresses can't be watched", "watch KIND_EVENT: each change of an address has an event")
	}
	if err := apierr.From(vmspec.ValidateLabels("labels", req.Labels)); err != nil {
		return err
	}

	// Names of images have other rules.
	if req.Name == "" || slices.Contains(req.Kinds, blixardv1.Kind_KIND_IMAGE) {
		return nil
	}
	return apierr.From(vmspec.ValidateName(req.Name))
}

// watchStep collects the changes between two revisions, in messages of at most maxWatchItems
// resources and about maxMessageBytes bytes.
type watchStep struct {
	caller     gate.Caller
	request    *blixardv1.WatchRequest
	after      uint64
	messages   []*blixardv1.WatchResponse
	hasChanges bool // the messages have more than the revision

	last      *blixardv1.WatchResponse // the message that is being filled
	lastItems int
	lastBytes int
}

// newWatchStep returns the changes that a state has after a revision. Only the last message has the new revision.
func newWatchStep(caller gate.Caller, req *blixardv1.WatchRequest, view *cluster.State, after uint64) (*watchStep, error) {
	changes, ok := deltaFor(req, view, after)
	if !ok {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_COMPACTED, "revision",
			fmt.Sprintf("some changes since revision %d are no longer kept", after), "begin again with a List, or from 0")
	}

	step := &watchStep{caller: caller, request: req, after: after}
	step.startMessage()
	step.addChanges(changes, view)
	step.last.Revision = view.Revision()
	return step, nil
}

func (w *watchStep) addChanges(changes cluster.Delta, view *cluster.State) {
	// All removals come first, because a name can be used again.
	for _, removed := range changes.Removed {
		if slices.Contains(w.request.Kinds, blixardv1.Kind(removed.Kind)) && matchesFilter(removed.Name, w.request.Name) {
			w.addRemoval(resource.Removal(removed))
		}
	}
	vms := filterChanged(w, blixardv1.Kind_KIND_VM, changes.VMs)
	nodes := filterChanged(w, blixardv1.Kind_KIND_NODE, changes.Nodes)
	volumes := filterChanged(w, blixardv1.Kind_KIND_VOLUME, changes.Volumes)
	networks := filterChanged(w, blixardv1.Kind_KIND_NETWORK, changes.Networks)
	snapshots := filterChanged(w, blixardv1.Kind_KIND_SNAPSHOT, changes.Snapshots)
	images := filterChanged(w, blixardv1.Kind_KIND_IMAGE, changes.Images)

	for _, vm := range vms {
		item := resource.VMIn(view, vm)
		w.makeRoom(item)
		w.last.Vms = append(w.last.Vms, item)
	}
	for _, node := range nodes {
		item := resource.Node(view, node)
		w.makeRoom(item)
		w.last.Nodes = append(w.last.Nodes, item)
	}
	for _, volume := range volumes {
		item := resource.Volume(view, volume)
		w.makeRoom(item)
		w.last.Volumes = append(w.last.Volumes, item)
	}
	for _, network := range networks {
		item := networkIn(view, network)
		w.makeRoom(item)
		w.last.Networks = append(w.last.Networks, item)
	}
	for _, snapshot := range snapshots {
		item := resource.Snapshot(snapshot)
		w.makeRoom(item)
		w.last.Snapshots = append(w.last.Snapshots, item)
	}
	for _, image := range images {
		item := resource.Image(image, nameIn(view))
		w.makeRoom(item)
		w.last.Images = append(w.last.Images, item)
	}

	for _, event := range changes.Events {
		if matchesFilter(event.Vm, w.request.Name) && matchesFilter(event.Node, w.request.Node) {
			item := resource.Event(event)
			w.makeRoom(item)
			w.last.Events = append(w.last.Events, item)
		}
	}
}

// watchedResource is a record that a watch can report.
type watchedResource interface {
	cluster.Resource
	GetName() string
}

// filterChanged returns the changed resources that match the request. It adds a removal for each resource that may
// have matched before: one that has lost the labels of the request, or a VM that has left its node.
func filterChanged[R watchedResource](w *watchStep, kind blixardv1.Kind, changed []R) (matching []R) {
	if !slices.Contains(w.request.Kinds, kind) {
		return nil
	}

	for _, r := range changed {
		if !matchesFilter(r.GetName(), w.request.Name) {
			continue
		}
		if w.matches(r) {
			matching = append(matching, r)
		} else if w.mayHaveMatched(r) {
			w.addRemoval(&blixardv1.Removal{Kind: kind, Name: r.GetName(), Uid: cluster.UIDOf(r)})
		}
	}
	return matching
}

// matches reports whether a resource has the labels of the request, and whether a VM is on its node.
func (w *watchStep) matches(r watchedResource) bool {
	labels := r.GetTags().GetLabels()
	switch r := r.(type) {
	case *logv1.Node:
		labels = placement.HostLabels(r)
	case *logv1.VM:
		if !matchesFilter(r.GetPlacement().GetNode(), w.request.Node) {
			return false
		}
	}
	return matchesLabels(labels, w.request.Labels) && w.caller.MaySelect(r, w.request.Labels)
}

// mayHaveMatched reports whether the client may have received a resource that does not match now.
func (w *watchStep) mayHaveMatched(r watchedResource) bool {
	if w.after == 0 {
		return false
	}

	switch r := r.(type) {
	case *logv1.Node:
		return true // a restart of the node can change its labels too
	case *logv1.VM:
		mayHaveMoved := r.Placement == nil || r.AssignmentRevision > w.after
		if w.request.Node != "" && mayHaveMoved {
			return true
		}
	}
	return r.GetTags().GetLabelsRevision() > w.after
}

func (w *watchStep) addRemoval(removal *blixardv1.Removal) {
	w.makeRoom(removal)
	w.last.Removed = append(w.last.Removed, removal)
}

// makeRoom counts an item that the caller then adds to w.last, and first starts a new message if the item does not fit.
func (w *watchStep) makeRoom(item proto.Message) {
	size := proto.Size(item)
	isTooLarge := w.lastItems > 0 && w.lastBytes+size > maxMessageBytes // the first item always fits
	if w.lastItems == maxWatchItems || isTooLarge {
		w.startMessage()
	}

	w.lastItems++
	w.lastBytes += size
	w.hasChanges = true
}

func (w *watchStep) startMessage() {
	w.last = &blixardv1.WatchResponse{}
	w.lastItems = 0
	w.lastBytes = 0
	w.messages = append(w.messages, w.last)
}

// NewWatchHandler returns the handler for gate.WatchPath.
func NewWatchHandler(store backend.Store) http.Handler {
	return http.HandlerFunc(watchService{store}.serveJSONLines)
}

func (s watchService) serveJSONLines(w http.ResponseWriter, r *http.Request) {
	lines := &jsonLines{w: w, request: r}
	req, err := watchQuery(r.URL.Query())
	if err != nil {
		lines.fail(err)
		return
	}

	// A watch ends only with an error.
	lines.fail(s.streamWatch(r.Context(), req, lines.send))
}

// jsonLines writes the messages of a watch as lines of JSON.
type jsonLines struct {
	w       http.ResponseWriter
	request *http.Request
	started bool // the HTTP status was sent
}

func (j *jsonLines) send(message *blixardv1.WatchResponse) error {
	line, err := marshalJSON(gate.Reduce(j.request.Context(), gate.WatchPath, message))
	if err != nil {
		return err
	}

	if !j.started {
		j.w.Header().Set("Content-Type", "application/jsonl")
		j.w.Header().Set("X-Accel-Buffering", "no")
		j.started = true
	}
	if _, err := j.w.Write(append(line, '\n')); err != nil {
		return err
	}
	return http.NewResponseController(j.w).Flush()
}

// fail ends the response with an error. A write fails only if the client has gone, so its error is ignored.
func (j *jsonLines) fail(err error) {
	err = apierr.Cause(j.request.Context(), err)
	if !j.started {
		_ = connect.NewErrorWriter().Write(j.w, j.request, gate.WireError(gate.WatchPath, err))
		return
	}

	// It is too late for an HTTP status, so a refusal becomes the last line.
	if detail, _ := apierr.Refused(err); detail != nil {
		encoded, _ := marshalJSON(apierr.PublicDetail(detail))
		fmt.Fprintf(j.w, "{\"error\":%s}\n", encoded)
	}
}

// watchQuery reads ?kind=vm&label=app=web&name=web&revision=5.
func watchQuery(query map[string][]string) (*blixardv1.WatchRequest, error) {
	req := &blixardv1.WatchRequest{Labels: map[string]string{}}
	for key, values := range query {
		for _, value := range values {
			if err := setWatchParameter(req, key, value); err != nil {
				return nil, err
			}
		}
	}
	return req, nil
}

func setWatchParameter(req *blixardv1.WatchRequest, key, value string) error {
	invalid := func(advice string) error {
		return apierr.Invalid(key, fmt.Sprintf("%.100q is not valid", value), advice)
	}

	switch key {
	case "revision":
		revision, err := strconv.ParseUint(value, 10, 64)
		if err != nil {
			return invalid("use the revision of a list")
		}
		req.Revision = revision
	case "kind":
		kind, ok := blixardv1.Kind_value["KIND_"+strings.ToUpper(value)]
		if !ok {
			return invalid("use vm, node, volume, network, snapshot, image or event")
		}
		req.Kinds = append(req.Kinds, blixardv1.Kind(kind))
	case "label":
		name, labelValue, ok := strings.Cut(value, "=")
		if !ok {
			return invalid("use NAME=VALUE")
		}
		req.Labels[name] = labelValue
	case "name":
		req.Name = value
	case "node":
		req.Node = value
	default:
		return invalid("use kind, label, name, node and revision")
	}
	return nil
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

// deltaFor is like State.Since. From revision 0, a watch visits only the resources of its kinds, and uses the indexes for its filters.
func deltaFor(req *blixardv1.WatchRequest, view *cluster.State, after uint64) (delta cluster.Delta, ok bool) {
	wantsEvents := slices.Contains(req.Kinds, blixardv1.Kind_KIND_EVENT)
	if after != 0 {
		return view.Since(after, wantsEvents)
	}

	terms := append(index.Labels(req.Labels), index.Listed)
	kinds := slices.Sorted(slices.Values(req.Kinds))
	for _, kind := range slices.Compact(kinds) {
		switch {
		case req.Name != "":
			delta.Add(view, view.Resource(logv1.Kind(kind), req.Name))
		case kind == blixardv1.Kind_KIND_VM:
			for vm := range candidateVMs(view, "", &blixardv1.ListVMsRequest{Node: req.Node, Labels: req.Labels}) {
				delta.Add(view, vm)
			}
		case kind == blixardv1.Kind_KIND_NODE:
			delta.Nodes = slices.Collect(cluster.Find[*logv1.Node](view, "", terms...))
		case kind == blixardv1.Kind_KIND_VOLUME:
			delta.Volumes = slices.Collect(cluster.Find[*logv1.ClusterVolume](view, "", terms...))
		case kind == blixardv1.Kind_KIND_NETWORK:
			delta.Networks = slices.Collect(cluster.Find[*logv1.ClusterNetwork](view, "", terms...))
		case kind == blixardv1.Kind_KIND_SNAPSHOT:
			delta.Snapshots = slices.Collect(cluster.Find[*logv1.VMSnapshot](view, "", terms...))
		case kind == blixardv1.Kind_KIND_IMAGE:
			delta.Images = slices.Collect(cluster.Find[*logv1.ArtifactRecord](view, "", terms...))
		}
	}

	if wantsEvents {
		view.Events(0, func(event *logv1.Event) bool {
			delta.Events = append(delta.Events, event)
			return true
		})
	}
	return delta, true
}

// nextView returns the local state once its revision exceeds after. If nothing changes until beat,
// nextView returns the result of a linearizable read.
func (s watchService) nextView(ctx context.Context, after uint64, beat time.Time) (*cluster.State, error) {
	if !ctxtime.Sleep(ctx, watchPause) {
		return nil, context.Cause(ctx)
	}

	wait, cancel := context.WithDeadline(ctx, beat)
	defer cancel()
	view, err := s.store.Await(wait, after)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	isBeforeBeat := err == nil && wait.Err() == nil
	if isBeforeBeat && view.Revision() > after {
		return view, nil
	}

	// Await may return slightly before the beat.
	if !ctxtime.Sleep(ctx, time.Until(beat)) {
		return nil, context.Cause(ctx)
	}
	return s.readWithQuorum(ctx)
}

// readWithQuorum does a linearizable read, which proves that this server is up to date.
func (s watchService) readWithQuorum(ctx context.Context) (*cluster.State, error) {
	ctx, cancel := context.WithTimeout(ctx, quorumReadTimeout)
	defer cancel()
	return s.store.State(ctx, backend.Linearizable)
}
