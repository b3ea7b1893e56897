package rpc

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
)

// requestLog is an interceptor that logs every request and reports it to the metrics. The line of a
// change has the request id that the client got, and the revision of the resulting events.
type requestLog struct {
	store     backend.Store
	log       *slog.Logger
	onRequest func(procedure string, err error, took time.Duration)
	onStream  func(procedure string) (ended func(err error))
}

// frequentProcedures are logged at debug level: they don't change the cluster, and are called often.
var frequentProcedures = map[string]bool{
	blixardv1connect.GuestServiceWriteVMConsoleProcedure: true,
	hostv1connect.HostServiceMergeKeyringsProcedure:      true,
}

func (l requestLog) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		begin := time.Now()
		ctx, receipt := gate.WithReceipt(ctx)
		givenID, isChange := requestID(req)
		resp, err := next(ctx, req)
		header := responseHeader(resp, err)
		if revision := max(receipt.Revision, l.store.Status().Applied); revision != 0 {
			header.Set(apierr.RevisionHeader, strconv.FormatUint(revision, 10))
		}
		if isChange && receipt.RequestID != "" {
			header.Set(apierr.RequestIDHeader, receipt.RequestID)
		}
		took := time.Since(begin)
		if l.onRequest != nil {
			l.onRequest(req.Spec().Procedure, err, took)
		}
		name := ""
		if m, ok := req.Any().(interface{ GetName() string }); ok {
			name = m.GetName()
		}
		receipt.RequestID = cmp.Or(receipt.RequestID, strings.ToLower(givenID))
		if batch, ok := req.Any().(*blixardv1.BatchCreateVMsRequest); ok {
			for i, c := range receipt.Batch {
				part := &gate.Receipt{RequestID: c.RequestID, Revision: c.Response.GetRevision()}
				l.write(ctx, req.Spec(), part, batch.Requests[i].Name, gate.WireError(req.Spec().Procedure, c.Err), took)
			}
		}
		l.write(ctx, req.Spec(), receipt, name, err, took)
		return resp, err
	}
}

// requestID returns the field request_id, and reports whether the request has one. An empty field is
// first filled from the header.
func requestID(req connect.AnyRequest) (id string, ok bool) {
	m, ok := req.Any().(interface {
		proto.Message
		GetRequestId() string
	})
	if !ok {
		return "", false
	}
	if id := req.Header().Get(apierr.RequestIDHeader); id != "" && m.GetRequestId() == "" {
		msg := m.ProtoReflect()
		msg.Set(msg.Descriptor().Fields().ByName("request_id"), protoreflect.ValueOfString(id))
	}
	return m.GetRequestId(), true
}

// responseHeader returns the header of a response, which may be an error.
func responseHeader(resp connect.AnyResponse, err error) http.Header {
	if err == nil {
		return resp.Header()
	}
	if e, ok := errors.AsType[*connect.Error](err); ok {
		return e.Meta()
	}
	return http.Header{}
}

func (l requestLog) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		conn.ResponseHeader().Set("X-Accel-Buffering", "no") // nginx would hold the stream back
		begin := time.Now()
		ctx, receipt := gate.WithReceipt(ctx)
		ended := func(error) {}
		if l.onStream != nil {
			ended = l.onStream(conn.Spec().Procedure)
		}
		err := next(ctx, conn)
		ended(err)
		l.write(ctx, conn.Spec(), receipt, "", err, time.Since(begin))
		return err
	}
}

func (l requestLog) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// write writes the log line of a request. Internal errors are warnings, even for reads.
func (l requestLog) write(ctx context.Context, spec connect.Spec, receipt *gate.Receipt, name string, err error, took time.Duration) {
	level := slog.LevelInfo
	code := "ok"
	if spec.IdempotencyLevel == connect.IdempotencyNoSideEffects || spec.StreamType == connect.StreamTypeServer || frequentProcedures[spec.Procedure] {
		level = slog.LevelDebug
	}
	message := ""
	if err != nil {
		c := connect.CodeOf(err)
		if code = c.String(); c == connect.CodeInternal || c == connect.CodeUnknown || c == connect.CodeDataLoss {
			level = slog.LevelWarn
		}
		message = err.Error()
		if e := (*connect.Error)(nil); errors.As(err, &e) {
			message = e.Message() // the line has the code already
		}
	}
	if !l.log.Enabled(ctx, level) {
		return
	}
	attrs := []slog.Attr{
		slog.String("procedure", gate.Method(spec.Procedure)), slog.String("principal", gate.CallerOf(ctx).Name),
		slog.String("code", code), slog.Duration("took", took.Round(time.Microsecond)),
	}
	add := func(a slog.Attr, present bool) {
		if present {
			attrs = append(attrs, a)
		}
	}
	add(slog.String("request_id", gate.Truncate(receipt.RequestID)), receipt.RequestID != "")
	add(slog.String("name", gate.Truncate(name)), name != "")
	add(slog.Uint64("revision", receipt.Revision), receipt.Revision != 0)
	add(slog.String("error", gate.Truncate(message)), err != nil)
	line := slog.NewRecord(time.Now(), level, "request", 0) // the logger would look up its caller for each line
	line.AddAttrs(attrs...)
	_ = l.log.Handler().Handle(ctx, line) // as the logger does
}
