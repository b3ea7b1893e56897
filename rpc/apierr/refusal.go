package apierr

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// RequestIDHeader carries the request id of a mutation in every answer, also in
// an error: a retry must use it. In a request, the header replaces an empty field request_id.
const RequestIDHeader = "Blixard-Request-Id"

// RevisionHeader carries, in every answer, the index of the newest log entry that the
// server has applied.
const RevisionHeader = "Blixard-Revision"

// reasonHeader has the reason of an error, for clients without protobuf.
const reasonHeader = "Blixard-Reason"

// Refusal is the error of a rejected request, with its code, field, message and advice.
type Refusal struct{ Detail *logv1.Error }

func (r *Refusal) Error() string {
	message := r.Detail.GetMessage()
	if field := r.Detail.GetField(); field != "" {
		message = field + ": " + message
	}
	if advice := r.Detail.GetAdvice(); advice != "" {
		message += "; " + advice
	}
	return message
}

// Refuse returns a refusal with any code. The most common codes have functions of their own.
func Refuse(code logv1.ErrorCode, field, message, advice string) *Refusal {
	return &Refusal{&logv1.Error{Code: code, Field: field, Message: message, Advice: advice}}
}

// Invalid rejects the value of a field.
func Invalid(field, message, advice string) error {
	return Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, field, message, advice)
}

// NotFound reports that a resource does not exist.
func NotFound(message, advice string) error {
	return Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", message, advice)
}

// FailedPrecondition rejects a request that the present state does not permit.
func FailedPrecondition(message, advice string) error {
	return Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", message, advice)
}

// Unavailable reports a failure after which clients retry at the next server.
func Unavailable(message, advice string) error {
	return Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", message, advice)
}

// Unauthenticated rejects a caller without a valid credential.
func Unauthenticated(message, advice string) error {
	return Refuse(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", message, advice)
}

// PermissionDenied rejects a caller that lacks a right.
func PermissionDenied(message, advice string) error {
	return Refuse(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", message, advice)
}

// From returns a refusal of package core as an error, or nil for nil.
func From(e *logv1.Error) error {
	if e == nil {
		return nil
	}

	// The arguments may contain markers. The refusal may be shared, so they are expanded in a copy.
	isMarked := func(arg string) bool { return text.Marked([]byte(arg)) }
	if slices.ContainsFunc(e.Args, isMarked) {
		e = proto.CloneOf(e)
		for i, a := range e.Args {
			e.Args[i] = text.Sentence(a)
		}
	}
	return &Refusal{Detail: e}
}

// Code returns the code of the refusal in an error, or 0.
func Code(err error) logv1.ErrorCode {
	detail, _ := Refused(err)
	return detail.GetCode()
}

// IsDenial reports whether an error is a decision about access, and not the failure to get one.
func IsDenial(err error) bool {
	code := Code(err)
	return code == logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED || code == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
}

// Cause returns the refusal that has ended ctx, or else err. A handler whose request is ended from
// outside sees only a cancelled context or a timeout.
func Cause(ctx context.Context, err error) error {
	if refusal, ok := errors.AsType[*Refusal](context.Cause(ctx)); ok {
		return refusal
	}
	return err
}

// codes maps error codes to Connect codes. Clients retry only UNAVAILABLE.
var codes = map[logv1.ErrorCode]connect.Code{
	logv1.ErrorCode_ERROR_CODE_INVALID:             connect.CodeInvalidArgument,
	logv1.ErrorCode_ERROR_CODE_NOT_FOUND:           connect.CodeNotFound,
	logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS:      connect.CodeAlreadyExists,
	logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION: connect.CodeFailedPrecondition,
	logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED:   connect.CodeAborted,
	logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED:  connect.CodeFailedPrecondition,
	logv1.ErrorCode_ERROR_CODE_EXHAUSTED:           connect.CodeResourceExhausted,
	logv1.ErrorCode_ERROR_CODE_NO_QUORUM:           connect.CodeUnavailable,
	logv1.ErrorCode_ERROR_CODE_COMPACTED:           connect.CodeOutOfRange,
	logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN:       connect.CodeUnavailable,
	logv1.ErrorCode_ERROR_CODE_CONFLICT:            connect.CodeAborted,
	logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED:     connect.CodeUnauthenticated,
	logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED:   connect.CodePermissionDenied,
	logv1.ErrorCode_ERROR_CODE_TIMED_OUT:           connect.CodeDeadlineExceeded,
	logv1.ErrorCode_ERROR_CODE_INTERNAL:            connect.CodeInternal,
}

// Wire converts any error into a Connect error, with the refusal as its typed detail.
func Wire(err error) error {
	if err == nil {
		return nil
	}
	if wired, ok := errors.AsType[*connect.Error](err); ok {
		return wired
	}
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return wireRefusal(refusal)
	}

	switch {
	case errors.Is(err, context.Canceled):
		return connect.NewError(connect.CodeCanceled, err)
	case errors.Is(err, context.DeadlineExceeded):
		return connect.NewError(connect.CodeDeadlineExceeded, err)
	}
	return connect.NewError(connect.CodeInternal, err)
}

func wireRefusal(refusal *Refusal) *connect.Error {
	code, ok := codes[refusal.Detail.GetCode()]
	if !ok {
		code = connect.CodeUnknown
	}
	out := connect.NewError(code, errors.New(refusal.Error()))

	detail := withReason(refusal.Detail)
	addDetail(out, detail)
	out.Meta().Set(reasonHeader, reasonOf(detail.Code))
	if detail.Reason == behindReason {
		out.Meta().Set(behindHeader, "true")
	}
	return out
}

// addDetail adds a detail to an error. If the detail can't be encoded, the error still has its code and message.
func addDetail(to *connect.Error, detail proto.Message) {
	if encoded, err := connect.NewErrorDetail(detail); err == nil {
		to.AddDetail(encoded)
	}
}

// withReason adds the one-word reason that programs look at: that of the code, such as
// NotFound, unless the refusal has its own.
func withReason(e *logv1.Error) *logv1.Error {
	if e.GetReason() != "" {
		return e
	}
	e = proto.CloneOf(e)
	e.Reason = reasonOf(e.GetCode())
	return e
}

// reasonOf returns the name of a code in one word: NotFound for ERROR_CODE_NOT_FOUND.
func reasonOf(code logv1.ErrorCode) (reason string) {
	name := strings.TrimPrefix(code.String(), "ERROR_CODE_")
	for word := range strings.SplitSeq(name, "_") {
		reason += word[:1] + strings.ToLower(word[1:])
	}
	return reason
}

// Refused returns the detail of a server's error, and the request id for a retry. Each result is
// zero if the error doesn't contain it.
func Refused(err error) (*logv1.Error, string) {
	if wired, ok := errors.AsType[*connect.Error](err); ok {
		return detailOf(wired), wired.Meta().Get(RequestIDHeader)
	}
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return refusal.Detail, ""
	}
	return nil, ""
}

// detailOf returns the internal or public detail of a Connect error, or nil.
func detailOf(wired *connect.Error) *logv1.Error {
	for _, encoded := range wired.Details() {
		decoded, _ := encoded.Value() // a detail of an unknown type is skipped
		switch detail := decoded.(type) {
		case *logv1.Error:
			return detail
		case *blixardv1.Error:
			return &logv1.Error{
				Code:    codeOfReason(detail.Reason),
				Reason:  detail.Reason,
				Message: detail.Message,
				Advice:  detail.Advice,
				Field:   detail.Field,
			}
		}
	}
	return nil
}

// codeOfReason returns the code of an error of the public API.
func codeOfReason(reason string) logv1.ErrorCode {
	for code := range codes {
		if reasonOf(code) == reason {
			return code
		}
	}
	return 0
}

// Public replaces the detail of a Connect error with that of the public API. Other errors are returned unchanged.
func Public(err error) error {
	wired, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return err
	}
	detail := detailOf(wired)
	if detail == nil {
		return err
	}

	refusal := &Refusal{Detail: detail}
	out := connect.NewError(wired.Code(), errors.New(refusal.Error()))
	maps.Copy(out.Meta(), wired.Meta())

	public := PublicDetail(detail)
	out.Meta().Set(reasonHeader, public.Reason)
	addDetail(out, public)
	return out
}

// PublicDetail converts the detail of an error to that of the public API. The public reason is
// derived from the code, because the more exact internal reasons may change. Those become the key of the message.
func PublicDetail(e *logv1.Error) *blixardv1.Error {
	public := &blixardv1.Error{
		Reason:  reasonOf(e.GetCode()),
		Message: e.GetMessage(),
		Advice:  e.GetAdvice(),
		Field:   e.GetField(),
	}

	hasTemplate := text.Formats(e.GetReason()) != nil
	if hasTemplate {
		public.MessageKey = e.Reason
		for _, arg := range e.Args {
			public.MessageArgs = append(public.MessageArgs, text.Sentence(arg))
		}
	}
	return public
}
