package resource

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Event converts an event.
func Event(e *logv1.Event) *blixardv1.Event {
	cause, remedy := advice.CutRemedy(e.Message)
	return &blixardv1.Event{
		Revision:  e.Index,
		Time:      timestamppb.New(time.Unix(0, e.WallTime)),
		Type:      e.Type,
		Vm:        e.Vm,
		VmUid:     e.VmUid,
		Node:      e.Node,
		Message:   text.Sentence(cause),
		Advice:    remedy.String(),
		Principal: e.Principal,
	}
}

// Removal converts a removal. Kinds have the same numbers in records and in the API.
func Removal(r *logv1.Removed) *blixardv1.Removal {
	out := &blixardv1.Removal{Kind: blixardv1.Kind(r.Kind), Name: r.Name, Uid: r.Uid, ExitCode: r.ExitCode}
	if r.Kind == logv1.Kind_KIND_NODE {
		out.Uid = cluster.UIDOf(&logv1.Node{Id: r.NodeId})
	}
	return out
}
