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
	s := r.Detail.GetMessage()
	if f := r.Detail.GetField(); f != "" {
		s = f + ": " + s
	}
	if a := r.Detail.GetAdvice(); a != "" {
		s += "; " + a
	}
	return s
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
	if slices.ContainsFunc(e.Args, func(a string) bool { return text.Marked([]byte(a)) }) {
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
}

// Wire converts any error into a Connect error, with the refusal as its typed detail.
func Wire(err error) error {
	var out *connect.Error
	var refusal *Refusal
	switch {
	case err == nil:
		return nil
	case errors.As(err, &out):
	case errors.As(err, &refusal):
		code, ok := codes[refusal.Detail.GetCode()]
		if !ok {
			code = connect.CodeUnknown
		}
		out = connect.NewError(code, errors.New(refusal.Error()))
		detail := withReason(refusal.Detail)
		if d, derr := connect.NewErrorDetail(detail); derr == nil {
			out.AddDetail(d)
		}
		out.Meta().Set(reasonHeader, reasonOf(detail.Code))
		if detail.Reason == behindReason {
			out.Meta().Set(behindHeader, "true")
		}
	case errors.Is(err, context.Canceled):
		out = connect.NewError(connect.CodeCanceled, err)
	case errors.Is(err, context.DeadlineExceeded):
		out = connect.NewError(connect.CodeDeadlineExceeded, err)
	default:
		out = connect.NewError(connect.CodeInternal, err)
	}
	return out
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

func reasonOf(code logv1.ErrorCode) (reason string) {
	for word := range strings.SplitSeq(strings.TrimPrefix(code.String(), "ERROR_CODE_"), "_") {
		reason += word[:1] + strings.ToLower(word[1:])
	}
	return reason
}

// Refused returns the detail of a server's error, and the request id for a retry. Each result is
// zero if the error doesn't contain it.
func Refused(err error) (*logv1.Error, string) {
	var ce *connect.Error
	if !errors.As(err, &ce) {
		var r *Refusal
		if errors.As(err, &r) {
			return r.Detail, ""
		}
		return nil, ""
	}
	id := ce.Meta().Get(RequestIDHeader)
	for _, d := range ce.Details() {
		m, _ := d.Value()
		switch e := m.(type) {
		case *logv1.Error:
			return e, id
		case *blixardv1.Error:
			return &logv1.Error{Code: codeOfReason(e.Reason), Reason: e.Reason, Message: e.Message, Advice: e.Advice, Field: e.Field}, id
		}
	}
	return nil, id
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

// Public returns an error of the public API, which has a detail of its own.
func Public(err error) error {
	var old *connect.Error
	detail, _ := Refused(err)
	if detail == nil || !errors.As(err, &old) {
		return err
	}
	out := connect.NewError(old.Code(), errors.New((&Refusal{detail}).Error()))
	maps.Copy(out.Meta(), old.Meta())
	public := PublicDetail(detail)
	out.Meta().Set(reasonHeader, public.Reason)
	if d, derr := connect.NewErrorDetail(public); derr == nil {
		out.AddDetail(d)
	}
	return out
}

// PublicDetail converts the detail of an error to that of the public API. The public reason is
// derived from the code, because the more exact internal reasons may change.
func PublicDetail(e *logv1.Error) *blixardv1.Error {
	return &blixardv1.Error{Reason: reasonOf(e.GetCode()), Message: e.GetMessage(), Advice: e.GetAdvice(), Field: e.GetField()}
}
