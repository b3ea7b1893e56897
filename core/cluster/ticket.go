package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// AllowedUse returns nil if a node may make a request to another one, and otherwise the reason.
// A server may request everything, and a host only what its desired state requires.
func (s *State) AllowedUse(use access.TicketUse) *logv1.Error {
	holder := s.Member(use.Holder)
	target := s.Member(use.Target)
	if holder == nil || target == nil {
		return &logv1.Error{
			Code:    logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
			Reason:  string(vocab.ErrorUseOutsideCluster),
			Message: "one of the two nodes is not a member of the cluster",
			Advice:  "'blixard node list' shows the members",
		}
	}

	if IsServer(holder) || s.hostNeeds(holder.Id, target.Id, use) {
		return nil
	}

	// The holder chooses the object, so the message gets only a short and valid string of it.
	object := strings.ToValidUTF8(use.Object, "\uFFFD")
	purpose := strings.ToLower(strings.TrimPrefix(use.Purpose.String(), "PURPOSE_"))
	return &logv1.Error{
		Code:    logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
		Reason:  string(vocab.ErrorUseNotNeeded),
		Message: fmt.Sprintf("no VM of %s needs the %s %.200s at %s", holder.Name, purpose, object, target.Name),
	}
}

// IssueTicket returns the ticket for a use at the leader's present time, or the refusal.
func (s *State) IssueTicket(use access.TicketUse, now access.LeaderTime) (*logv1.Ticket, *logv1.Error) {
	if err := s.AllowedUse(use); err != nil {
		return nil, err
	}

	holder := s.Member(use.Holder)
	return &logv1.Ticket{
		Holder: &logv1.Node{
			Id:      holder.Id,
			Name:    holder.Name,
			Address: holder.Address,
			Server:  holder.Server,
			Key:     holder.Key,
		},
		TargetKey: use.Target,
		Purpose:   use.Purpose,
		Object:    use.Object,
		Term:      now.Term,
		Deadline:  now.Logged + access.TicketLifetime,
	}, nil
}

// hostNeeds reports whether the desired state of a host requires a request to the target.
func (s *State) hostNeeds(host, target uint64, use access.TicketUse) bool {
	if use.Purpose == logv1.Purpose_PURPOSE_BUILD {
		return s.needsPathFrom(host, target, use.Object)
	}

	var desired access.DesiredState
	_, desired.Assignments = s.Assignments(host, 0)
	_, desired.Volumes = s.DesiredVolumes(host)
	return desired.Require(target, use)
}

// needsPathFrom reports whether a host must copy a store path that the target holds, or needs it from the source node of a flake.
func (s *State) needsPathFrom(host, target uint64, path string) bool {
	if needsCopy(s.Root(host, path)) && s.Holds(target, path) {
		return true
	}

	return slices.ContainsFunc(s.placedOn(host), func(vm *logv1.VM) bool {
		flake := vm.Spec.GetFlake()
		isOfFlake := path != "" && (path == flake.GetDerivation() || path == flake.GetStorePath())
		return isOfFlake && s.NodeByName(flake.SourceNode).GetId() == target
	})
}
