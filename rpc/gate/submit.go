package gate

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
)

// Submitter puts the changes of callers into the log, within their quotas and budgets.
type Submitter struct {
	store   backend.Store
	budgets budgets
	grant   ShareGranter
}

// NewSubmitter returns the Submitter of a node.
func NewSubmitter(store backend.Store, grant ShareGranter) *Submitter {
	return &Submitter{store: store, grant: grant, budgets: budgets{spent: map[string]spending{}}}
}

// Submit adds the request id and the caller in ctx to a command, and executes it. An empty id is
// replaced by a new one.
func (s *Submitter) Submit(ctx context.Context, requestID string, cmd *logv1.Command) (*logv1.Response, error) {
	id, err := s.parseID(requestID)
	if err != nil {
		return nil, err
	}
	c := &backend.Change{RequestID: id, Command: cmd}
	c.Err = s.prepare(ctx, c)
	s.store.Execute(ctx, c)
	recordReceipt(ctx, Receipt{RequestID: c.RequestID, Revision: c.Response.GetRevision()})
	return c.Response, c.Err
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
	var derived []*backend.Change
	for i, c := range changes {
		if c.RequestID == "" {
			derived = append(derived, c)
			c.RequestID = client.BatchRequestID(batchID, i)
		} else if c.Err == nil {
			c.RequestID, c.Err = s.parseID(c.RequestID)
		}
		if c.Err == nil {
			c.Err = s.prepare(ctx, c)
		}
	}
	s.store.Execute(ctx, changes...)
	receipt := Receipt{RequestID: batchID, Batch: changes}
	isExecuted := false
	for _, c := range changes {
		receipt.Revision = max(receipt.Revision, c.Response.GetRevision())
		isExecuted = isExecuted || c.Err == nil
		if c.Err != nil && (apierr.Code(c.Err) == 0 || connect.CodeOf(apierr.Wire(c.Err)) == connect.CodeUnavailable) {
			err = c.Err
		}
	}
	for _, c := range derived {
		if err == nil && !isExecuted && apierr.Code(c.Err) == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
			err = c.Err
		}
	}
	recordReceipt(ctx, receipt)
	return err
}

// parseID returns a request id, which may be empty, in lower case. A node outside of a cluster accepts none.
func (s *Submitter) parseID(requestID string) (string, error) {
	if err := s.store.CheckMember(); err != nil {
		return "", err
	}
	id := strings.ToLower(requestID)
	if _, ok := record.RequestRevision(id); !ok && id != "" {
		return "", apierr.Invalid("request_id", fmt.Sprintf("%.80q is not REVISION-RANDOM", requestID),
			"leave the field empty, or send an id such as "+client.NewRequestID(s.store.Status().Applied))
	}
	return id, nil
}

// prepare adds the caller in ctx to a command, and returns why the command must not enter the log.
func (s *Submitter) prepare(ctx context.Context, change *backend.Change) error {
	c := CallerOf(ctx)
	cmd := change.Command
	cmd.RequestId = change.RequestID
	cmd.Principal = c.Name
	cmd.Credential = c.Credential
	if call, ok := connect.CallInfoForHandlerContext(ctx); ok && call.RequestHeader().Get(client.IfSessionHeader) != "" {
		cmd.IfSession, _ = strconv.ParseUint(call.RequestHeader().Get(client.IfSessionHeader), 10, 64)
		if cmd.IfSession == 0 {
			return apierr.Invalid(client.IfSessionHeader, "the header is not the id of a session", "use the id that CreateSession returned")
		}
	}
	if err := s.admit(ctx, cmd); err != nil {
		return err
	}
	return s.AdmitShares(ctx, cmd, cmd.GetCreateVm().GetValidateOnly() || cmd.GetUpdateVm().GetValidateOnly())
}

// admit returns why the caller's command must not enter the log.
func (s *Submitter) admit(ctx context.Context, cmd *logv1.Command) error {
	if record.AddsData(cmd) {
		if err := s.store.DecideRecent(ctx, func(view *cluster.State) *logv1.Error { return view.CheckQuota(cmd) }); err != nil {
			return err
		}
	}
	return s.budgets.spend(CallerOf(ctx).Principal, logv1.Size(cmd), time.Now())
}

// AdmitImage returns why the caller may not add an image, which the server announces in its own name.
func (s *Submitter) AdmitImage(ctx context.Context) error {
	return s.admit(ctx, &logv1.Command{Credential: CallerOf(ctx).Credential, Op: &logv1.Command_Tag{Tag: &logv1.TagOp{}}})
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

func recordReceipt(ctx context.Context, receipt Receipt) {
	if r, ok := ctx.Value(receiptKey{}).(*Receipt); ok && r.Revision == 0 {
		*r = receipt
	}
}

// WithReceipt returns the context for a request, and the receipt that Submit fills.
func WithReceipt(ctx context.Context) (context.Context, *Receipt) {
	r := &Receipt{}
	return context.WithValue(ctx, receiptKey{}, r), r
}
