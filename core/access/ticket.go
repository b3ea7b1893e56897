package access

import (
	"slices"
	"strconv"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file decides which requests a host may make to another node, and whether a ticket for one is valid.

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

// LeaderTime is a reading of the leader's logged time. The zero value accepts no ticket.
type LeaderTime struct {
	Term, Logged uint64
	// Age is how long ago the reading was requested, in nanoseconds. The term was the newest one then.
	Age uint64
}

// CheckTicket returns nil if a ticket permits a use, and otherwise the reason. The caller verifies the signature.
func CheckTicket(t *logv1.Ticket, u Use, now LeaderTime) *logv1.Error {

	permitted := Use{Holder: t.Holder.GetKey(), Target: t.TargetKey, Purpose: t.Purpose, Object: t.Object}
	switch {
	case u != permitted:
		return &logv1.Error{
			Code:    logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
			Reason:  "TicketForOtherUse",
			Message: "the ticket is for another holder, host, purpose or object",
		}
	case t.Term == now.Term && now.Logged+now.Age <= t.Deadline:
		return nil
	// A new leader continues from the last entry, so its time may be earlier. Such a ticket is younger than the reading.
	case t.Term > now.Term && now.Term != 0 && now.Age <= TicketLifetime:
		return nil
	}
	return &logv1.Error{
		Code:    logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
		Reason:  "TicketExpired",
		Message: "the ticket has expired, or the host has no contact with the leader that issued it",
		Advice:  "try again",
	}
}

// Orders are the orders of one host.
type Orders struct {
	Assignments  []*logv1.Assignment
	Preparations []*logv1.Preparation
	Volumes      []*logv1.VolumeOrder
}

// Require reports whether the orders require a request to the node with the id target.
func (o Orders) Require(target uint64, u Use) bool {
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
	prefetches := func(v *logv1.VolumeOrder) bool {
		return u.Purpose == logv1.Purpose_PURPOSE_IMAGE && requires(&logv1.Assignment{Sources: v.Replication.GetPrefetch()})
	}

	return slices.ContainsFunc(o.Assignments, requires) || slices.ContainsFunc(o.Volumes, prefetches) ||
		slices.ContainsFunc(o.Preparations, func(p *logv1.Preparation) bool { return isBuild(p.Runner) })
}
