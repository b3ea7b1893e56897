package cluster

import (
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// TicketLifetime is how long a ticket is valid, in nanoseconds of logged time.
const TicketLifetime = 60_000_000_000

// Use is a request of one node to another. Holder and Target are their keys.
type Use struct {
	Holder, Target string
	Purpose        logv1.Purpose
	Object         string
}

// MigrationObject returns the object of a Use that belongs to one migration of a VM.
func MigrationObject(uid string, migration uint64) string {
	return uid + "/" + strconv.FormatUint(migration, 10)
}

// AllowedUse returns nil if a node may make a request to another one, and otherwise the reason.
// A server may request everything, and a host only what its orders require.
func (s *State) AllowedUse(u Use) *logv1.Error {
	holder, target := s.Member(u.Holder), s.Member(u.Target)
	switch {
	case holder == nil || target == nil:
		return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", text.UseOutsideCluster)
	case IsServer(holder) || s.hostNeeds(holder.Id, target.Id, u):
		return nil
	}
	purpose := strings.ToLower(strings.TrimPrefix(u.Purpose.String(), "PURPOSE_"))
	return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", text.UseNotNeeded, holder.Name, purpose, u.Object, target.Name)
}

// hostNeeds reports whether the assignments or prebuilds of a host require a request to the target.
func (s *State) hostNeeds(host, target uint64, u Use) bool {
	isBuild := func(r *logv1.Runner) bool {
		return u.Purpose == logv1.Purpose_PURPOSE_BUILD && r.GetStorePath() == u.Object && slices.Contains(r.GetNodes(), target)
	}
	requires := func(a *logv1.Assignment) bool {
		m := a.Migration
		isMigration := m.GetPeerNodeId() == target && MigrationObject(a.Uid, m.Id) == u.Object
		switch u.Purpose {
		case logv1.Purpose_PURPOSE_IMAGE:
			return slices.ContainsFunc(a.Sources, func(src *logv1.ArtifactSource) bool {
				return src.Artifact.Digest == u.Object
			})
		case logv1.Purpose_PURPOSE_DIRECTORY:
			return isMigration && m.Offline && m.Role == logv1.MigrationRole_MIGRATION_ROLE_TARGET
		case logv1.Purpose_PURPOSE_MIGRATION:
			return isMigration && !m.Offline && m.Role == logv1.MigrationRole_MIGRATION_ROLE_SOURCE
		}
		return isBuild(a.Runner) || isBuild(a.Fallback.GetRunner())
	}
	prefetches := func(v *logv1.ClusterVolume) bool {
		return u.Purpose == logv1.Purpose_PURPOSE_IMAGE && requires(&logv1.Assignment{Sources: replicationOrder(s, v, host).GetPrefetch()})
	}
	return slices.ContainsFunc(s.copiesOf(host), prefetches) || slices.ContainsFunc(s.placedOn(host), func(vm *logv1.VM) bool { return requires(s.assignmentFor(vm, host)) }) ||
		slices.ContainsFunc(s.Preparations(host), func(p *logv1.Preparation) bool { return isBuild(p.Runner) })
}

// LeaderTime is a reading of the leader's logged time. The zero value accepts no ticket.
type LeaderTime struct {
	Term, Logged uint64
	// Age is how long ago the reading was requested, in nanoseconds. The term was the newest one then.
	Age uint64
}

// IssueTicket returns the ticket for a use at the leader's present time, or the refusal.
func (s *State) IssueTicket(u Use, now LeaderTime) (*logv1.Ticket, *logv1.Error) {
	if err := s.AllowedUse(u); err != nil {
		return nil, err
	}
	n := s.Member(u.Holder)
	return &logv1.Ticket{
		Holder:    &logv1.Node{Id: n.Id, Name: n.Name, Address: n.Address, Server: n.Server, Key: n.Key},
		TargetKey: u.Target, Purpose: u.Purpose, Object: u.Object, Term: now.Term, Deadline: now.Logged + TicketLifetime,
	}, nil
}

// CheckTicket returns nil if a ticket permits a use, and otherwise the reason. The caller verifies the signature.
func CheckTicket(t *logv1.Ticket, u Use, now LeaderTime) *logv1.Error {
	switch {
	case u != Use{t.Holder.GetKey(), t.TargetKey, t.Purpose, t.Object}:
		return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", text.TicketForOtherUse)
	case t.Term == now.Term && now.Logged+now.Age <= t.Deadline:
		return nil
	// A new leader continues from the last entry, so its time may be earlier. Such a ticket is younger than the reading.
	case t.Term > now.Term && now.Term != 0 && now.Age <= TicketLifetime:
		return nil
	}
	return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", text.TicketExpired)
}
