package vocab

// ErrorReason says why the API has rejected a request. docs/reference/reasons.md has the gRPC code of each reason.
type ErrorReason string

// ErrorReasonOf returns the reason in the detail of an error. The result is empty for a nil detail.
func ErrorReasonOf(detail interface {
	GetReason() string
	GetAdvice() string
}) ErrorReason {
	return ErrorReason(detail.GetReason())
}

// The reasons of the public API. Inside the cluster, an error may have a more exact reason: the name of a template of
// package core/text.
const (
	ErrorInvalid            ErrorReason = "Invalid"            // a field of the request is not valid
	ErrorNotFound           ErrorReason = "NotFound"           // the resource does not exist
	ErrorAlreadyExists      ErrorReason = "AlreadyExists"      // another resource has the name
	ErrorConflict           ErrorReason = "Conflict"           // the resource is another one, or a user has changed it
	ErrorFailedPrecondition ErrorReason = "FailedPrecondition" // the change is not possible in the present state
	ErrorExhausted          ErrorReason = "Exhausted"          // a limit is reached
	ErrorRequestIDReused    ErrorReason = "RequestIdReused"    // another request has the same id
	ErrorRequestIDExpired   ErrorReason = "RequestIdExpired"   // the request may have been executed long ago
	ErrorUnauthenticated    ErrorReason = "Unauthenticated"    // the cluster does not accept the key or the token
	ErrorPermissionDenied   ErrorReason = "PermissionDenied"   // the role of the user does not allow the request
	ErrorCompacted          ErrorReason = "Compacted"          // the cluster no longer has all changes since the revision
	ErrorTimedOut           ErrorReason = "TimedOut"           // the condition was not true in time
	ErrorNoQuorum           ErrorReason = "NoQuorum"           // the servers have no quorum; the request may have been executed
	ErrorShuttingDown       ErrorReason = "ShuttingDown"       // the server stops
	ErrorInternal           ErrorReason = "Internal"           // a bug in Blixard has prevented the request
)

// The reasons why a node refuses a request of another node. Package core/access has the rules.
const (
	ErrorUseOutsideCluster ErrorReason = "UseOutsideCluster" // one of the two nodes is not a member
	ErrorUseNotNeeded      ErrorReason = "UseNotNeeded"      // the desired state of the host doesn't require the request
	ErrorTicketForOtherUse ErrorReason = "TicketForOtherUse" // the ticket permits another request
	ErrorTicketExpired     ErrorReason = "TicketExpired"     // the ticket has expired, or the node can't tell whether it has
)
