package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

// editor is the part of a service that reads and changes the state.
type editor struct {
	store   backend.Store
	changes *gate.Submitter
}

// conditionalRequest is a request that may require the uid and the revision of an existing resource.
type conditionalRequest interface {
	GetUid() string
	GetRevision() uint64
}

// submitChange submits the command for a request of the public API, and returns the resource in the response.
func submitChange[T any](
	ctx context.Context, changes *gate.Submitter, req interface{ GetRequestId() string }, cmd *logv1.Command,
	convert func(*logv1.Response) *T,
) (*T, error) {
	if conditions, ok := req.(conditionalRequest); ok {
		cmd.IfUid = conditions.GetUid()
		cmd.IfRevision = conditions.GetRevision()
	}

	resp, err := changes.Submit(ctx, req.GetRequestId(), cmd)
	if err != nil {
		return nil, err
	}
	return convert(resp), nil
}

// tryCommand applies a command of the caller to a fork of the state, and returns the unchanged state and the response.
// The error is that with which the cluster would refuse the command.
func (s editor) tryCommand(ctx context.Context, cmd *logv1.Command) (*cluster.State, *logv1.Response, error) {
	caller := gate.CallerOf(ctx)
	cmd.Principal = caller.Name
	cmd.Credential = caller.Credential

	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, nil, err
	}
	resp := view.Fork().Apply(view.Revision()+1, view.Meta().AppliedTerm, cmd)
	return view, resp, apierr.From(resp.Error)
}

// namedRequest is a request that changes an existing resource.
type namedRequest interface {
	GetRequestId() string
	GetName() string
}

// changeVM is submitChange for an existing VM.
func (s editor) changeVM(ctx context.Context, req namedRequest, cmd *logv1.Command) (*blixardv1.VM, error) {
	if err := apierr.From(vmspec.ValidateVMName(req.GetName())); err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, cmd, s.vmOf(ctx))
}

func (s editor) vmOf(ctx context.Context) func(*logv1.Response) *blixardv1.VM {
	return func(resp *logv1.Response) *blixardv1.VM { return s.convertVM(ctx, resp.GetVm()) }
}

// convertVM avoids reading the whole state for a VM without volumes and without a Nix system.
func (s editor) convertVM(ctx context.Context, vm *logv1.VM) *blixardv1.VM {
	if len(vm.Volumes) == 0 && vm.Runner == nil {
		return resource.VM(vm, nodeNames(ctx, s.store))
	}
	return resource.VMIn(s.localState(ctx), vm)
}

// localState returns the local state, or an empty one. An answer then lacks only what other records add.
func (s editor) localState(ctx context.Context) *cluster.State {
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return cluster.New()
	}
	return view
}

// changeNode is submitChange for an existing node.
func (s editor) changeNode(ctx context.Context, req namedRequest, cmd *logv1.Command) (*blixardv1.Node, error) {
	if err := apierr.From(vmspec.ValidateName(req.GetName())); err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, cmd, func(resp *logv1.Response) *blixardv1.Node {
		return resource.Node(s.localState(ctx), resp.GetNode())
	})
}

// nodeNames returns a function that returns the name of a node. The first call of that function
// reads the local state.
func nodeNames(ctx context.Context, store backend.Store) func(uint64) string {
	var view *cluster.State
	return func(id uint64) string {
		if view == nil {
			local, err := store.State(ctx, backend.Stale)
			if err != nil {
				return ""
			}
			view = local
		}
		return view.Node(id).GetName()
	}
}

// tagsOf returns the labels and annotations of a new resource.
func tagsOf(labels, annotations map[string]string) *logv1.TagChange {
	if len(labels) == 0 && len(annotations) == 0 {
		return nil
	}
	return &logv1.TagChange{Labels: labels, Annotations: annotations}
}

// updateRequest is a request that changes fields of a resource.
type updateRequest interface {
	GetRevision() uint64
	GetLabels() map[string]string
	GetAnnotations() map[string]string
	GetUpdateMask() []string
}

// splitUpdate splits an update into the change of labels and annotations, and the fields of the
// spec in its mask. A request without a mask has no fields.
func splitUpdate(req updateRequest) (tags *logv1.TagChange, fields []string, err error) {
	if len(req.GetUpdateMask()) == 0 {
		return tagsOf(req.GetLabels(), req.GetAnnotations()), nil, nil
	}

	tags = &logv1.TagChange{Labels: map[string]string{}, Annotations: map[string]string{}}
	for _, path := range req.GetUpdateMask() {
		field, rest, hasField := strings.Cut(path, ".")
		switch {
		case field == "labels":
			removed := setTags(tags.Labels, req.GetLabels(), rest)
			tags.RemoveLabels = append(tags.RemoveLabels, removed)
		case field == "annotations":
			removed := setTags(tags.Annotations, req.GetAnnotations(), rest)
			tags.RemoveAnnotations = append(tags.RemoveAnnotations, removed)
		case field == "spec" && hasField:
			fields = append(fields, rest)
		case field == "spec":
			fields = append(fields, "*")
		default:
			return nil, nil, apierr.Invalid("update_mask", fmt.Sprintf("%.100q can't be changed", path),
				"use labels, annotations or spec, or a field of them such as labels.env")
		}
	}

	replacesAll := slices.Contains(tags.RemoveLabels, "*") || slices.Contains(tags.RemoveAnnotations, "*")
	if replacesAll && req.GetRevision() == 0 {
		return nil, nil, apierr.Invalid("revision", "a change that replaces all labels or annotations needs the revision that it replaces",
			"send the revision that you have read, or change single ones, such as labels.env")
	}
	return tags, fields, nil
}

// setTags copies one label, or all of them without a name, and returns what to remove first.
func setTags(to, from map[string]string, name string) (remove string) {
	for k, v := range from {
		if name == "" || k == name {
			to[k] = v
		}
	}
	if name == "" {
		return "*"
	}
	return name
}

// patchTags is a command that changes nothing but labels and annotations.
func patchTags(kind logv1.Kind, name string, tags *logv1.TagChange) *logv1.Command {
	return &logv1.Command{Tags: tags, Op: &logv1.Command_PatchTags{PatchTags: &logv1.PatchTagsOp{Kind: kind, Name: name}}}
}

// tagRequest is a request that may change only labels and annotations.
type tagRequest interface {
	namedRequest
	updateRequest
}

// tagCommand validates a request, and returns its command.
func tagCommand(kind logv1.Kind, req tagRequest) (*logv1.Command, error) {
	tags, fields, err := splitUpdate(req)
	if err != nil {
		return nil, err
	}
	if len(fields) > 0 {
		return nil, apierr.Invalid("update_mask", "the spec can't be changed", "change labels or annotations")
	}
	if err := apierr.From(vmspec.ValidateName(req.GetName())); err != nil {
		return nil, err
	}
	return patchTags(kind, req.GetName(), tags), nil
}

func nameIn(view *cluster.State) func(uint64) string {
	return func(id uint64) string { return view.Node(id).GetName() }
}

func isNotFound(err error) bool { return apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_NOT_FOUND }

func isRefusal(err error) bool { return errors.As(err, new(*apierr.Refusal)) }
