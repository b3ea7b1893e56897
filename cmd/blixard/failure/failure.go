package failure

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/rpc/mtls"
)

// Exit codes. Scripts depend on these values, and the comments are their descriptions in the manual.
const (
	ExitError       = 1   // an error that has no code of its own
	ExitUsage       = 2   // wrong usage or input, such as an unknown flag or an invalid file
	ExitNotFound    = 3   // the resource was not found
	ExitConflict    = 4   // a conflict with the present state, such as a name that is taken
	ExitNoQuorum    = 5   // the servers have no quorum; the change may still take effect
	ExitTimeout     = 6   // the time limit of --timeout was reached; the change may still take effect
	ExitPartial     = 7   // the command has run, but a part is not as requested, or a check has found a problem
	ExitDenied      = 8   // you are not permitted to do this, or not logged in
	ExitWouldChange = 9   // 'blixard deploy --dry-run --exit-code' has found that the cluster differs from the source
	ExitNotRun      = 125 // Blixard itself failed in a command that returns the exit code of a program, as in Docker
	ExitInterrupted = 130 // the command was interrupted, for example with Ctrl-C
)

// ExitCodes describes the exit codes for the help text.
const ExitCodes = "Exit codes: 1 error, 2 wrong usage or input, 3 not found, 4 conflict with current state, " +
	"5 no quorum, 6 timeout, 7 partly done or unhealthy, 8 not permitted, 130 interrupted."

// Failure is an error as a user should see it.
type Failure struct {
	Code int    // the exit code
	What string // what has failed
	Why  string // the cause; may be empty
	Next string // what to do next; may be empty
	// Remedy is the part of Next that a host has reported for a VM; may be empty.
	Remedy string
	// request is the request id, if the server has reported one.
	request string
}

func (f *Failure) Error() string {
	if f.Why == "" {
		return f.What
	}
	return f.What + ": " + f.Why
}

// Usagef returns a failure for wrong usage or input.
func Usagef(format string, args ...any) *Failure {
	return &Failure{Code: ExitUsage, What: fmt.Sprintf(format, args...)}
}

// RequestError adds the request id of a change to its error.
type RequestError struct {
	ID  string
	Err error
}

func (e *RequestError) Error() string { return e.Err.Error() }
func (e *RequestError) Unwrap() error { return e.Err }

// RequestID returns the id of the change that has failed with err, or "".
func RequestID(err error) string {
	if request, ok := errors.AsType[*RequestError](err); ok {
		return request.ID
	}
	return AsFailure(err).request
}

// AsFailure returns what a user should see of an error.
func AsFailure(err error) *Failure {
	if f, ok := errors.AsType[*Failure](err); ok {
		return f
	}
	if invalid, ok := errors.AsType[*specfile.Error](err); ok {
		wrapping := strings.TrimSuffix(err.Error(), invalid.Error())
		return &Failure{Code: ExitUsage, What: wrapping + invalid.Summary(), Next: invalid.Advice}
	}
	if callErr, ok := errors.AsType[*connect.Error](err); ok {
		return fromConnect(err, callErr)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return &Failure{Code: ExitTimeout, What: "timed out", Why: err.Error(), Next: "increase --timeout"}
	}
	return &Failure{Code: ExitError, What: err.Error()}
}

const unreachableAdvice = "check that a node runs at this address, and that no firewall blocks its TCP port; or add --server with the address of another node"

// fromConnect returns the failure for err, which is or wraps the error of a call.
func fromConnect(err error, callErr *connect.Error) *Failure {
	detail, requestID := apierr.Refused(err)
	f := &Failure{Code: ExitError, What: callErr.Message(), request: requestID}
	isRefusal := detail != nil
	if isRefusal {
		f.What = detail.GetMessage()
		f.Next = detail.GetAdvice()
		if detail.GetField() != "" {
			f.What = detail.GetField() + ": " + f.What
		}
	}

	// If the caller has wrapped the error, its text becomes the headline. fmt.Errorf keeps that text nowhere else.
	if doing, ok := strings.CutSuffix(err.Error(), ": "+callErr.Error()); ok && doing != "" {
		f.Why = f.What
		f.What = doing
	}

	if !isRefusal {
		explainTLSError(f, callErr)
		explainClock(f, err)
	}
	explainCode(f, err, callErr.Code(), isRefusal)
	return f
}

// explainCode sets the exit code for the code of a call, and adds advice for a call that may be repeated.
// isRefusal is true if err has the detail that Blixard's servers add.
func explainCode(f *Failure, err error, code connect.Code, isRefusal bool) {
	switch code {
	case connect.CodeInvalidArgument:
		f.Code = ExitUsage
	case connect.CodeUnauthenticated, connect.CodePermissionDenied:
		f.Code = ExitDenied
	case connect.CodeNotFound:
		f.Code = ExitNotFound
	case connect.CodeAlreadyExists, connect.CodeAborted, connect.CodeFailedPrecondition:
		f.Code = ExitConflict
	case connect.CodeResourceExhausted:
		if isRefusal { // otherwise the code means an oversized message
			f.Code = ExitConflict
		}
	case connect.CodeDeadlineExceeded:
		f.Code = ExitTimeout
		if isUnansweredOverTCP(err) {
			f.Next = unreachableAdvice + "; if the node is only slow, increase --timeout"
		}
		f.Next = cmp.Or(f.Next, "increase --timeout; repeating the command with the same --request-id is safe")
	case connect.CodeUnavailable:
		if isRefusal {
			f.Code = ExitNoQuorum
			f.Next = cmp.Or(f.Next, "'blixard cluster status' shows which servers are missing; repeating the command with the same --request-id is safe")
		} else {
			f.Next = cmp.Or(f.Next, unreachableAdvice)
		}
	}
}

// isUnansweredOverTCP reports whether a call has got no answer in time, and a firewall could be the cause.
func isUnansweredOverTCP(err error) bool {
	unanswered, ok := errors.AsType[*client.NoAnswerError](err)
	if !ok {
		return false
	}
	isSocket := func(address string) bool { return strings.HasPrefix(address, client.UnixScheme) }
	return !slices.ContainsFunc(unanswered.Servers, isSocket)
}

// CAReplaced returns the failure of a client whose CA was replaced.
func CAReplaced() *Failure {
	return &Failure{
		Code: ExitDenied,
		What: mtls.ErrReplaced.Error(),
		Why:  "an evicted server may have the key of the old CA, so this client does not trust it any more",
		Next: "get the output of 'blixard cluster ca fingerprint' from an admin, and run 'blixard context trust FINGERPRINT'; " +
			"for a token or an invitation, ask for a new one",
	}
}

// explainTLSError rewrites f if err indicates a TLS mismatch between client and server. Most cases compare text,
// because net/http and crypto/tls have no types for these errors, and a server may pass them on.
func explainTLSError(f *Failure, err *connect.Error) {
	message := err.Message()
	switch {
	case message == "400 Bad Request": // Go's answer to plain HTTP on a TLS port
		f.What = "the server requires TLS"
		f.Why = "the client has no credentials"
		f.Next = "run 'blixard login TOKEN' or set BLIXARD_TOKEN; on a node, leave --server out"
	case strings.Contains(message, "server gave HTTP response to HTTPS client"), strings.Contains(message, "does not look like a TLS handshake"):
		f.What = "the server does not use TLS"
		f.Why = message
		f.Next = "check the address in --server"
	case errors.Is(err, mtls.ErrReplaced):
		*f = *CAReplaced()
	case strings.Contains(message, "x509: "), strings.Contains(message, "tls: "):
		f.What = "TLS certificate verification failed"
		f.Why = message
		f.Next = "check that the address belongs to the cluster of your context or token; after a change of the CA, see 'blixard context trust'"
	}
}

// IsUnanswered reports whether err only means that a call has ended without an answer.
// After an interruption, such an error is just its consequence. It has several forms, because
// different layers may notice the end of the context first.
func IsUnanswered(err error) bool {
	if err == nil {
		return false
	}
	_, isFailure := errors.AsType[*Failure](err)
	_, isOfProgram := errors.AsType[ProgramExit](err)
	if isFailure || isOfProgram {
		return false
	}

	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return true
	}
	switch connect.CodeOf(err) {
	case connect.CodeCanceled, connect.CodeDeadlineExceeded, connect.CodeUnavailable:
		return true
	}
	return false
}

// ProgramExit is the exit code of a program in a guest. The command exits with this code, and prints
// nothing.
type ProgramExit int

func (e ProgramExit) Error() string {
	return fmt.Sprintf("the program ended with exit code %d", int(e))
}
