package apierr

import (
	"errors"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	behindReason = "NodeBehind"
	// behindHeader marks such a refusal on the wire, because the public API shows only the reason FailedPrecondition.
	behindHeader = "Blixard-Behind"
)

// Behind returns the refusal of a daemon that can't run its node, because its program is older than its cluster, or
// because its cluster has a newer generation. Such a daemon still accepts a restore or a rejoin.
func Behind(message, advice string) error {
	refusal := Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", message, advice)
	refusal.Detail.Reason = behindReason
	return refusal
}

// IsBehind reports whether a server has answered a call with an error from [Behind].
func IsBehind(err error) bool {
	answer, ok := errors.AsType[*connect.Error](err)
	return ok && answer.Meta().Get(behindHeader) != ""
}
