package rpc

import (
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

// frequentProcedures are logged at debug level: they change no resource, and are called often.
var frequentProcedures = map[string]bool{
	blixardv1connect.GuestServiceWriteVMConsoleProcedure: true,
	blixardv1connect.SessionServiceRenewSessionProcedure: true,
	hostv1connect.HostServiceInspectDomainsProcedure:     true,
	hostv1connect.HostServiceKeepBlocksProcedure:         true,
	hostv1connect.HostServiceSaveTailsProcedure:          true,
	hostv1connect.HostServiceMergeKeyringsProcedure:      true,
}

// loggedStreams are logged at info level, unlike other streams from a server. They move or delete whole disks, and are not exports.
var loggedStreams = map[string]bool{
	blixardv1connect.BackupServiceDeleteBackupsProcedure:  true,
	blixardv1connect.RestoreServiceRestoreBackupProcedure: true,
	blixardv1connect.RestoreServiceRestoreDiskProcedure:   true,
	hostv1connect.HostServiceCaptureDisksProcedure:        true,
	hostv1connect.HostServiceReadDiskProcedure:            true,
}

func (l requestLog) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		begin := time.Now()
		spec := req.Spec()
		ctx, receipt := gate.WithReceipt(ctx)
		givenID, isChange := requestID(req)

		resp, err := next(ctx, req)

		// The client needs the revision for its next request id, and the id of a change to repeat that change.
		header := responseHeader(resp, err)
		revision := max(receipt.Revision, l.store.Status().Applied)
		if revision != 0 {
			header.Set(apierr.RevisionHeader, strconv.FormatUint(revision, 10))
		}
		if isChange && receipt.RequestID != "" {
			header.Set(apierr.RequestIDHeader, receipt.RequestID)
		}

		took := time.Since(begin)
		if l.onRequest != nil {
			l.onRequest(spec.Procedure, err, took)
		}

		if receipt.RequestID == "" { // the request has not reached the Submitter
			receipt.RequestID = strings.ToLower(givenID)
		}
		if batch, ok := req.Any().(*blixardv1.BatchCreateVMsRequest); ok {
			l.writeBatch(ctx, spec, batch, receipt.Batch, took)
		}
		l.write(ctx, spec, receipt, resourceName(req), err, took)
		return resp, err
	}
}

// resourceName returns the field name of a request, or "".
func resourceName(req connect.AnyRequest) string {
	if named, ok := req.Any().(interface{ GetName() string }); ok {
		return named.GetName()
	}
	return ""
}

// requestID returns the field request_id, and reports whether the request has one. An empty field is
// first filled from the header.
func requestID(req connect.AnyRequest) (id string, ok bool) {
	change, ok := req.Any().(changeRequest)
	if !ok {
		return "", false
	}

	headerID := req.Header().Get(apierr.RequestIDHeader)
	if headerID != "" && change.GetRequestId() == "" {
		message := change.ProtoReflect()
		field := message.Descriptor().Fields().ByName("request_id")
		message.Set(field, protoreflect.ValueOfString(headerID))
	}
	return change.GetRequestId(), true
}

// changeRequest is a request that changes the cluster.
type changeRequest interface {
	proto.Message
	GetRequestId() string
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

// writeBatch writes one log line for each change of a batch.
func (l requestLog) writeBatch(ctx context.Context, spec connect.Spec, batch *blixardv1.BatchCreateVMsRequest, changes []*backend.Change, took time.Duration) {
	for i, change := range changes {
		receipt := &gate.Receipt{RequestID: change.RequestID, Revision: change.Response.GetRevision()}
		err := gate.WireError(spec.Procedure, change.Err)
		l.write(ctx, spec, receipt, batch.Requests[i].Name, err, took)
	}
}

// write writes the log line of a request. Each string that the client controls is truncated.
func (l requestLog) write(ctx context.Context, spec connect.Spec, receipt *gate.Receipt, name string, err error, took time.Duration) {
	level := logLevel(spec, err)
	if !l.log.Enabled(ctx, level) {
		return
	}

	code := "ok"
	if err != nil {
		code = connect.CodeOf(err).String()
	}
	attrs := []slog.Attr{
		slog.String("procedure", gate.Method(spec.Procedure)),
		slog.String("principal", gate.CallerOf(ctx).Name),
		slog.String("code", code),
		slog.Duration("took", took.Round(time.Microsecond)),
	}
	if receipt.RequestID != "" {
		attrs = append(attrs, slog.String("request_id", gate.Truncate(receipt.RequestID)))
	}
	if name != "" {
		attrs = append(attrs, slog.String("name", gate.Truncate(name)))
	}
	if receipt.Revision != 0 {
		attrs = append(attrs, slog.Uint64("revision", receipt.Revision))
	}
	if err != nil {
		attrs = append(attrs, slog.String("error", gate.Truncate(messageWithoutCode(err))))
	}

	// The handler is called directly, because the logger would look up its caller for each line.
	line := slog.NewRecord(time.Now(), level, "request", 0)
	line.AddAttrs(attrs...)
	_ = l.log.Handler().Handle(ctx, line) // the logger ignores this error too
}

// logLevel returns the level of a request's log line. Internal errors are warnings, even for reads.
func logLevel(spec connect.Spec, err error) slog.Level {
	if err != nil {
		switch connect.CodeOf(err) {
		case connect.CodeInternal, connect.CodeUnknown, connect.CodeDataLoss:
			return slog.LevelWarn
		}
	}

	if loggedStreams[spec.Procedure] {
		return slog.LevelInfo
	}
	isRead := spec.IdempotencyLevel == connect.IdempotencyNoSideEffects || spec.StreamType == connect.StreamTypeServer
	if isRead || frequentProcedures[spec.Procedure] {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

// messageWithoutCode returns the text of an error without the prefix that Connect adds.
func messageWithoutCode(err error) string {
	if connectErr, ok := errors.AsType[*connect.Error](err); ok {
		return connectErr.Message()
	}
	return err.Error()
}
