package cluster

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// AllowedUse returns nil if a node may make a request to another one, and otherwise the reason.
// A server may request everything, and a host only what its orders require.
func (s *State) AllowedUse(u access.Use) *logv1.Error {
	holder := s.Member(u.Holder)
	target := s.Member(u.Target)
	switch {
	case holder == nil || target == nil:
		return &logv1.Error{
			Code:    logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
			Reason:  "UseOutsideCluster",
			Message: "one of the two nodes is not a member of the cluster",
			Advice:  "'blixard node list' shows the members",
		}
	case IsServer(holder) || s.hostNeeds(holder.Id, target.Id, u):
		return nil
	}

	purpose := strings.ToLower(strings.TrimPrefix(u.Purpose.String(), "PURPOSE_"))
	object := strings.ToValidUTF8(u.Object, "\uFFFD") // the holder chooses it
	return &logv1.Error{
		Code:    logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
		Reason:  "UseNotNeeded",
		Message: fmt.Sprintf("no VM of %s needs the %s %.200s at %s", holder.Name, purpose, object, target.Name),
	}
}

// IssueTicket returns the ticket for a use at the leader's present time, or the refusal.
func (s *State) IssueTicket(u access.Use, now access.LeaderTime) (*logv1.Ticket, *logv1.Error) {
	if err := s.AllowedUse(u); err != nil {
		return nil, err
	}
	n := s.Member(u.Holder)
	return &logv1.Ticket{
		Holder:    &logv1.Node{Id: n.Id, Name: n.Name, Address: n.Address, Server: n.Server, Key: n.Key},
		TargetKey: u.Target, Purpose: u.Purpose, Object: u.Object, Term: now.Term, Deadline: now.Logged + access.TicketLifetime,
	}, nil
}

// hostNeeds reports whether the orders of a host require a request to the target.
func (s *State) hostNeeds(host, target uint64, u access.Use) bool {
	o := access.Orders{Preparations: s.Preparations(host)}
	_, o.Assignments = s.Assignments(host, 0)
	_, o.Volumes = s.VolumeOrders(host)
	return o.Require(target, u)
}
