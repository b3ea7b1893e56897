package gate

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
)

// Submitter puts the changes of callers into the log, within their quotas and budgets.
type Submitter struct {
	// Now is the clock by which the budgets refill.
	Now func() time.Time

	store   backend.Store
	budgets budgets
	grant   ShareGranter
}

// NewSubmitter returns the Submitter of a node.
func NewSubmitter(store backend.Store, grant ShareGranter) *Submitter {
	return &Submitter{Now: time.Now, store: store, grant: grant, budgets: budgets{spent: map[string]spending{}}}
}

// Submit adds the request id and the caller in ctx to a command, and executes it. An empty id is
// replaced by a new one.
func (s *Submitter) Submit(ctx context.Context, requestID string, cmd *logv1.Command) (*logv1.Response, error) {
	id, err := s.parseID(requestID)
	if err != nil {
		return nil, err
	}

	change := &backend.Change{RequestID: id, Command: cmd}
	change.Err = s.prepare(ctx, change)
	s.store.Execute(ctx, change) // skips a change with an error

	recordReceipt(ctx, Receipt{RequestID: change.RequestID, Revision: change.Response.GetRevision()})
	return change.Response, change.Err
}

// SubmitBatch is Submit for the changes that have no error yet, which enter the node together. A change
// without an id gets one that depends only on batchID and its position, so that the batch can be repeated.
//
// Each change has a response or a refusal if the result is nil. Otherwise the caller must repeat the batch:
//   - with a new id, after REQUEST_ID_EXPIRED, which means that this call has executed no change;
//   - with the same id, after an error that leaves the outcome of a change unknown.
func (s *Submitter) SubmitBatch(ctx context.Context, batchID string, changes []*backend.Change) error {
	batchID, err := s.parseID(batchID)
	if err != nil {
		return err
	}
	if batchID == "" {
		batchID = client.NewRequestID(s.store.Status().Applied)
	}

	var withDerivedID []*backend.Change
	for i, change := range changes {
		if change.RequestID == "" {
			change.RequestID = client.BatchRequestID(batchID, i)
			withDerivedID = append(withDerivedID, change)
		} else if change.Err == nil {
			change.RequestID, change.Err = s.parseID(change.RequestID)
		}
		if change.Err == nil {
			change.Err = s.prepare(ctx, change)
		}
	}

	s.store.Execute(ctx, changes...)

	receipt := Receipt{RequestID: batchID, Batch: changes}
	for _, change := range changes {
		receipt.Revision = max(receipt.Revision, change.Response.GetRevision())
	}
	recordReceipt(ctx, receipt)
	return reasonToRepeat(changes, withDerivedID)
}

// reasonToRepeat returns why the caller must repeat an executed batch, or nil. withDerivedID are the changes whose
// ids depend on that of the batch.
func reasonToRepeat(changes, withDerivedID []*backend.Change) error {
	for _, change := range slices.Backward(changes) {
		if isOutcomeUnknown(change.Err) {
			return change.Err
		}
	}

	// A batch with a new id would execute a successful change a second time.
	if slices.ContainsFunc(changes, func(change *backend.Change) bool { return change.Err == nil }) {
		return nil
	}
	for _, change := range withDerivedID {
		if apierr.Code(change.Err) == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
			return change.Err
		}
	}
	return nil
}

// isOutcomeUnknown reports whether a change may have been executed despite its error.
func isOutcomeUnknown(err error) bool {
	if err == nil {
		return false
	}
	isRefusal := apierr.Code(err) != 0
	return !isRefusal || connect.CodeOf(apierr.Wire(err)) == connect.CodeUnavailable
}

// parseID returns a request id, which may be empty, in lower case. A node outside of a cluster accepts none.
func (s *Submitter) parseID(requestID string) (string, error) {
	if err := s.store.CheckMember(); err != nil {
		return "", err
	}

	id := strings.ToLower(requestID)
	_, isValid := record.RequestRevision(id)
	if id != "" && !isValid {
		return "", apierr.Invalid("request_id", fmt.Sprintf("%.80q is not REVISION-RANDOM", requestID),
			"leave the field empty, or send an id such as "+client.NewRequestID(s.store.Status().Applied))
	}
	return id, nil
}

// prepare adds the caller in ctx to a command, and returns why the command must not enter the log.
func (s *Submitter) prepare(ctx context.Context, change *backend.Change) error {
	caller := CallerOf(ctx)
	cmd := change.Command
	cmd.RequestId = change.RequestID
	cmd.Principal = caller.Name
	cmd.Credential = caller.Credential

	if header := requestHeader(ctx, client.IfSessionHeader); header != "" {
		cmd.IfSession, _ = strconv.ParseUint(header, 10, 64) // 0 for a text that is not a number
		if cmd.IfSession == 0 {
			return apierr.Invalid(client.IfSessionHeader, "the header is not the id of a session", "use the id that CreateSession returned")
		}
	}

	if err := s.admit(ctx, cmd); err != nil {
		return err
	}
	validateOnly := cmd.GetCreateVm().GetValidateOnly() || cmd.GetUpdateVm().GetValidateOnly()
	return s.AdmitShares(ctx, cmd, validateOnly)
}

// requestHeader returns a header of the call that ctx belongs to, or "".
func requestHeader(ctx context.Context, name string) string {
	call, ok := connect.CallInfoForHandlerContext(ctx)
	if !ok {
		return ""
	}
	return call.RequestHeader().Get(name)
}

// admit returns an error if a command exceeds the cluster's quota for records, or the budget of its caller.
func (s *Submitter) admit(ctx context.Context, cmd *logv1.Command) error {
	if record.AddsData(cmd) {
		checkQuota := func(view *cluster.State) *logv1.Error { return view.CheckQuota(cmd) }
		if err := s.store.CheckRecent(ctx, checkQuota); err != nil {
			return err
		}
	}
	return s.budgets.spend(CallerOf(ctx).Principal, proto.Size(cmd), s.Now())
}

// AdmitImage returns why the caller may not add an image, which the server announces in its own name.
func (s *Submitter) AdmitImage(ctx context.Context) error {
	// The quota and the budget need a command, so an empty tag stands for the image.
	standIn := &logv1.Command{Credential: CallerOf(ctx).Credential, Op: &logv1.Command_TagImage{TagImage: &logv1.TagImageOp{}}}
	return s.admit(ctx, standIn)
}

// Receipt identifies the first command of a request: the client's change, and not a later rollback.
type Receipt struct {
	// RequestID is set also after an error, so that the client can retry.
	RequestID string
	// Revision is the index of the log entry, or 0.
	Revision uint64
	// Batch has the changes of a batch. Revision is then that of the newest one.
	Batch []*backend.Change
}

type receiptKey struct{}

// recordReceipt fills the receipt of the request in ctx, unless an earlier command of that request has entered the log.
func recordReceipt(ctx context.Context, receipt Receipt) {
	recorded, ok := ctx.Value(receiptKey{}).(*Receipt)
	if ok && recorded.Revision == 0 {
		*recorded = receipt
	}
}

// WithReceipt returns the context for a request, and the receipt that Submit fills.
func WithReceipt(ctx context.Context) (context.Context, *Receipt) {
	r := &Receipt{}
	return context.WithValue(ctx, receiptKey{}, r), r
}
