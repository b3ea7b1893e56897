package access

import (
	"slices"
	"strconv"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// This file decides which requests a host may make to another node, and whether a ticket for one is valid.

// TicketLifetime is how long a ticket is valid, in nanoseconds of logged time.
const TicketLifetime = 60_000_000_000

// TicketUse is a request of one node to another. Holder and Target are their keys.
type TicketUse struct {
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
func CheckTicket(ticket *logv1.Ticket, use TicketUse, now LeaderTime) *logv1.Error {
	permitted := TicketUse{Holder: ticket.Holder.GetKey(), Target: ticket.TargetKey, Purpose: ticket.Purpose, Object: ticket.Object}
	if use != permitted {
		return &logv1.Error{
			Code:    logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
			Reason:  string(vocab.ErrorTicketForOtherUse),
			Message: "the ticket is for another holder, host, purpose or object",
		}
	}

	// Within one term, the ticket and the reading come from the same clock.
	if ticket.Term == now.Term && now.Logged+now.Age <= ticket.Deadline {
		return nil
	}

	// A new leader continues from the last entry, so its time may be earlier. Its ticket is younger than the reading.
	isFromNewerLeader := now.Term != 0 && ticket.Term > now.Term
	if isFromNewerLeader && now.Age <= TicketLifetime {
		return nil
	}

	return &logv1.Error{
		Code:    logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
		Reason:  string(vocab.ErrorTicketExpired),
		Message: "the ticket has expired, or the host has no contact with the leader that issued it",
		Advice:  "try again",
	}
}

// DesiredState is what the cluster has assigned to one host.
type DesiredState struct {
	Assignments []*logv1.Assignment
	Volumes     []*logv1.DesiredVolume
}

// Require reports whether the desired state requires a request to the node with the id target.
func (o DesiredState) Require(target uint64, use TicketUse) bool {
	for _, assignment := range o.Assignments {
		if assignmentRequires(assignment, target, use) {
			return true
		}
	}
	for _, volume := range o.Volumes {
		if use.Purpose == logv1.Purpose_PURPOSE_IMAGE && hasArtifact(volume.Replication.GetPrefetch(), use.Object) {
			return true
		}
	}
	return false
}

func assignmentRequires(assignment *logv1.Assignment, target uint64, use TicketUse) bool {
	move := assignment.Migration
	isThisMove := move.GetPeerNodeId() == target && MigrationObject(assignment.Uid, move.Id) == use.Object

	switch use.Purpose {
	case logv1.Purpose_PURPOSE_IMAGE:
		return hasArtifact(assignment.Artifacts, use.Object)
	case logv1.Purpose_PURPOSE_DIRECTORY: // the target of an offline move fetches from the source
		return isThisMove && move.Offline && move.Role == logv1.MigrationRole_MIGRATION_ROLE_TARGET
	case logv1.Purpose_PURPOSE_MIGRATION: // the source of a live migration sends to the target
		return isThisMove && !move.Offline && move.Role == logv1.MigrationRole_MIGRATION_ROLE_SOURCE
	}
	return false
}

func hasArtifact(artifacts []*blixardv1.ImageRef, digest string) bool {
	return slices.ContainsFunc(artifacts, func(ref *blixardv1.ImageRef) bool { return ref.Digest == digest })
}
