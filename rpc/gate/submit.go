package gate

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/command"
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
	if err := s.store.CheckMember(); err != nil {
		return nil, err
	}
	id := strings.ToLower(requestID)
	if _, ok := command.RequestRevision(id); !ok && id != "" {
		return nil, apierr.Invalid("request_id", fmt.Sprintf("%.80q is not REVISION-RANDOM", requestID),
			"leave the field empty, or send an id such as "+client.NewRequestID(s.store.Status().Applied))
	}
	c := CallerOf(ctx)
	cmd.RequestId, cmd.Principal, cmd.Credential = id, c.Name, c.Credential
	if call, ok := connect.CallInfoForHandlerContext(ctx); ok && call.RequestHeader().Get(client.IfSessionHeader) != "" {
		if cmd.IfSession, _ = strconv.ParseUint(call.RequestHeader().Get(client.IfSessionHeader), 10, 64); cmd.IfSession == 0 {
			return nil, apierr.Invalid(client.IfSessionHeader, "the header is not the id of a session", "use the id that CreateSession returned")
		}
	}
	var resp *logv1.Response
	err := s.admit(ctx, cmd)
	if err == nil {
		err = s.AdmitShares(ctx, cmd, cmd.GetCreateVm().GetValidateOnly() || cmd.GetUpdateVm().GetValidateOnly())
	}
	if err == nil {
		resp, id, err = s.store.Execute(ctx, cmd)
	}
	if r, ok := ctx.Value(receiptKey{}).(*Receipt); ok && r.Revision == 0 {
		*r = Receipt{id, resp.GetRevision()}
	}
	return resp, err
}

// admit returns why the caller's command must not enter the log.
func (s *Submitter) admit(ctx context.Context, cmd *logv1.Command) error {
	if command.AddsData(cmd) {
		if err := s.store.Decide(ctx, func(view *cluster.State) *logv1.Error { return view.CheckQuota(cmd) }); err != nil {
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
}

type receiptKey struct{}

// WithReceipt returns the context for a request, and the receipt that Submit fills.
func WithReceipt(ctx context.Context) (context.Context, *Receipt) {
	r := &Receipt{}
	return context.WithValue(ctx, receiptKey{}, r), r
}
