package cluster

import (
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The quotas limit the size of all resources together. Admins can still work after other users have reached theirs.
const (
	userQuotaMiB  = 128
	adminQuotaMiB = 256
)

// resourceSize returns how many bytes of the quota a record uses. Records that no user can delete
// have their own limits.
func resourceSize(m proto.Message) int {
	switch m.(type) {
	case *logv1.Meta, *logv1.Event, *logv1.Removed, *logv1.DedupeRecord, *logv1.DedupeFloor, *logv1.Bug:
		return 0
	}
	return proto.Size(m)
}

// CheckQuota refuses a user's command that adds to a full state. A repeated request passes, to get its first answer.
func (s *State) CheckQuota(cmd *logv1.Command) *logv1.Error {
	if cmd.Credential == nil || !record.AddsData(cmd) {
		return nil
	}

	role := s.Principal(cmd.Credential).Role
	quotaMiB := userQuotaMiB
	if role == logv1.Role_ROLE_ADMIN {
		quotaMiB = adminQuotaMiB
	}

	usedMiB := s.resourceBytes >> 20
	if usedMiB < quotaMiB || s.Answer(cmd) != nil {
		return nil
	}
	return text.Error(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", text.StateFull, usedMiB, record.DescribeRole(role), quotaMiB)
}
