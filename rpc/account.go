package rpc

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
)

// account is an interceptor that logs every request and reports it to the metrics. The line of a
// mutation has the request id that the client got, and the revision of the resulting events.
type account struct{ *Server }

// frequentProcedures are logged at debug level: they don't change the cluster, and are called for
// every keystroke.
var frequentProcedures = map[string]bool{
	blixardv1connect.GuestServiceWriteVMConsoleProcedure: true,
}

// note collects the fields that a handler adds to the log line of its request.
type note struct {
	id       string
	revision uint64
}

type noteKey struct{}

// noteOf returns the note of a request, or a throwaway note if the request isn't logged.
func noteOf(ctx context.Context) *note {
	if n, ok := ctx.Value(noteKey{}).(*note); ok {
		return n
	}
	return &note{}
}

func (a account) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		n, begin := &note{}, time.Now()
		if m, ok := req.Any().(interface{ GetRequestId() string }); ok {
			if id := req.Header().Get(apierr.RequestIDHeader); id != "" && m.GetRequestId() == "" {
				msg := req.Any().(proto.Message).ProtoReflect()
				msg.Set(msg.Descriptor().Fields().ByName("request_id"), protoreflect.ValueOfString(id))
			}
			n.id = strings.ToLower(m.GetRequestId())
		}
		resp, err := next(context.WithValue(ctx, noteKey{}, n), req)
		a.setRevisionHeader(n, resp, err)
		took := time.Since(begin)
		if a.cfg.Answered != nil {
			a.cfg.Answered(req.Spec().Procedure, err, took)
		}
		name := ""
		if m, ok := req.Any().(interface{ GetName() string }); ok {
			name = m.GetName()
		}
		a.logRequest(ctx, req.Spec(), n, name, err, took)
		return resp, err
	}
}

// setRevisionHeader adds this server's applied revision to a response or error.
func (a account) setRevisionHeader(n *note, resp connect.AnyResponse, err error) {
	revision := max(n.revision, a.cfg.Backend.Status().Applied)
	if revision == 0 {
		return
	}
	var e *connect.Error
	if errors.As(err, &e) {
		e.Meta().Set(apierr.RevisionHeader, strconv.FormatUint(revision, 10))
	} else if err == nil {
		resp.Header().Set(apierr.RevisionHeader, strconv.FormatUint(revision, 10))
	}
}

func (a account) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		conn.ResponseHeader().Set("X-Accel-Buffering", "no") // nginx would hold the stream back
		n, begin := &note{}, time.Now()
		ended := func(error) {}
		if a.cfg.Opened != nil {
			ended = a.cfg.Opened(conn.Spec().Procedure)
		}
		err := next(context.WithValue(ctx, noteKey{}, n), conn)
		ended(err)
		a.logRequest(ctx, conn.Spec(), n, "", err, time.Since(begin))
		return err
	}
}

func (a account) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// logRequest writes the log line of a request. Internal errors are warnings, even for reads.
func (a account) logRequest(ctx context.Context, spec connect.Spec, n *note, name string, err error, took time.Duration) {
	level, code := slog.LevelInfo, "ok"
	if spec.IdempotencyLevel == connect.IdempotencyNoSideEffects || spec.StreamType == connect.StreamTypeServer || frequentProcedures[spec.Procedure] {
		level = slog.LevelDebug
	}
	why := ""
	if err != nil {
		c := connect.CodeOf(err)
		if code = c.String(); c == connect.CodeInternal || c == connect.CodeUnknown || c == connect.CodeDataLoss {
			level = slog.LevelWarn
		}
		why = err.Error()
		if e := (*connect.Error)(nil); errors.As(err, &e) {
			why = e.Message() // the code is there already
		}
	}
	if !a.cfg.Log.Enabled(ctx, level) {
		return
	}
	attrs := []slog.Attr{
		slog.String("procedure", Method(spec.Procedure)), slog.String("principal", callerOf(ctx).Name),
		slog.String("code", code), slog.Duration("took", took.Round(time.Microsecond)),
	}
	add := func(a slog.Attr, there bool) {
		if there {
			attrs = append(attrs, a)
		}
	}
	add(slog.String("request_id", truncateForLog(n.id)), n.id != "")
	add(slog.String("name", truncateForLog(name)), name != "")
	add(slog.Uint64("revision", n.revision), n.revision != 0)
	add(slog.String("error", truncateForLog(why)), err != nil)
	a.cfg.Log.LogAttrs(ctx, level, "request", attrs...)
}

// truncateForLog limits the length of a string that a client controls.
func truncateForLog(s string) string {
	if len(s) > 1000 {
		return strings.ToValidUTF8(s[:1000], "") + "..."
	}
	return s
}

// Method returns the short name of a procedure: CreateVM, or Member.AddMember between nodes.
func Method(procedure string) string {
	if _, method, ok := strings.Cut(strings.TrimPrefix(procedure, "/blixard.v1."), "Service/"); ok && strings.HasPrefix(procedure, "/blixard.v1.") {
		return method
	}
	service, method, _ := strings.Cut(strings.TrimPrefix(procedure, "/blixard.log.v1."), "Service/")
	return service + "." + method
}
