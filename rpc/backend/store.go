// Package backend connects the handlers of a node with its state machine.
//
// Handlers own no state. A change becomes one logv1.Command. A read becomes a frozen view of the
// state, and the response is made from it outside of the node's loop. The daemon implements Node,
// and handlers use it through a Store.
package backend

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// Node is the node behind the handlers. All methods are safe for concurrent use. An *apierr.Refusal
// reaches the client unchanged, a context error with the matching code, and any other error as
// INTERNAL.
type Node interface {
	// Do submits mutations together and in order, each as a core.Request, and waits for all responses.
	// request_id, principal, payload_hash and op are filled in. The refusal of one
	// command is in its Response.Error, not in the error.
	Do(ctx context.Context, cmds ...*logv1.Command) ([]*logv1.Response, error)
	// Read returns a frozen state: linearizable, or the local state if stale is set. Only servers call
	// it.
	Read(ctx context.Context, stale bool) (*cluster.State, error)
	// Recent returns a frozen local state without a wait, or nil. The state has each change of rights, and may lack
	// the other changes of the last tenth of a second.
	Recent() *cluster.State
	// VMDetails is a cheaper Read for a single VM. Only servers call it.
	VMDetails(ctx context.Context, name string, stale bool) (*cluster.VMDetails, error)
	// Await returns the local state once its revision exceeds after, or shortly before ctx ends. Only
	// servers call it.
	Await(ctx context.Context, after uint64) (*cluster.State, error)
	// Status must answer at any time, also before the node is in a cluster:
	// Identity.ClusterID is then empty.
	Status() core.Status
}

// The values of a parameter named stale.
const (
	// Stale reads the local state, which may lag, but needs no quorum.
	Stale = true
	// Linearizable reads a state with each change that was committed before the call, and needs a quorum.
	Linearizable = false
)

// Store reads and changes the state of the cluster through a node.
type Store struct{ Node }

// Identity returns the identity of the node.
func (s Store) Identity() core.Identity { return s.Status().Identity }

// CheckMember returns an error unless the node is in a cluster.
func (s Store) CheckMember() error {
	status := s.Status()
	if status.Identity.ClusterID != "" {
		return nil
	}
	if problem := status.JoinProblem; problem != nil {
		return apierr.FailedPrecondition("this node is not in a cluster, and "+problem.Message, problem.Advice)
	}
	return apierr.FailedPrecondition("this node is not in a cluster yet",
		"create one with 'blixard cluster init', or join one with 'blixard cluster join TOKEN'")
}

// State returns a frozen state: linearizable, or the local state if stale is set.
func (s Store) State(ctx context.Context, stale bool) (*cluster.State, error) {
	if err := s.CheckMember(); err != nil {
		return nil, err
	}
	return s.Read(ctx, stale)
}

// VM returns the VM with a name, with its host and history.
func (s Store) VM(ctx context.Context, name string, stale bool) (*cluster.VMDetails, error) {
	if err := apierr.From(vmspec.ValidateVMName(name)); err != nil {
		return nil, err
	}
	if err := s.CheckMember(); err != nil {
		return nil, err
	}

	one, err := s.VMDetails(ctx, name, stale)
	if err != nil {
		return one, err
	}
	if one.VM == nil {
		return one, NotFound(text.VMNotFound, name)
	}
	return one, nil
}

// Find returns the record with a name, and the state that has it.
func Find[T any](
	ctx context.Context, s Store, name string, stale bool, get func(*cluster.State, string) *T, missing *text.Template,
) (*cluster.State, *T, error) {
	if err := apierr.From(vmspec.ValidateName(name)); err != nil {
		return nil, nil, err
	}

	view, err := s.State(ctx, stale)
	if err != nil {
		return nil, nil, err
	}
	record := get(view, name)
	if record == nil {
		return nil, nil, NotFound(missing, name)
	}
	return view, record, nil
}

// NotFound returns the error of core/cluster for a resource that does not exist.
func NotFound(t *text.Template, name string) error {
	return &apierr.Refusal{Detail: text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", t, name)}
}

// DecisionTimeout bounds the wait for a current state, or for the decision of a server.
const DecisionTimeout = 4 * time.Second

// CheckWithFreshRetry returns the result of ask for the local state. That state may lack a new user or role, so a refusal
// is checked against the current state.
func (s Store) CheckWithFreshRetry(ctx context.Context, ask func(*cluster.State) *logv1.Error) error {
	view, err := s.State(ctx, Stale)
	if err != nil {
		return err
	}
	if ask(view) == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, DecisionTimeout)
	defer cancel()
	view, err = s.State(ctx, Linearizable)
	if err != nil {
		return err
	}
	return apierr.From(ask(view))
}

// CheckRecent is a cheaper CheckWithFreshRetry, for a question that the state of Recent may accept.
func (s Store) CheckRecent(ctx context.Context, ask func(*cluster.State) *logv1.Error) error {
	if view := s.Recent(); view != nil && ask(view) == nil {
		return nil
	}
	return s.CheckWithFreshRetry(ctx, ask)
}

// Change is a command with its result.
type Change struct {
	// RequestID replaces the id of the command.
	RequestID string
	Command   *logv1.Command
	// Response is also set for a refusal by Apply.
	Response *logv1.Response
	// Err is the refusal of the command, or why the outcome is unknown.
	Err error

	// idRevision is set if Execute has created the id.
	idRevision *uint64
}

// Execute runs the changes that have no error yet, and sets their results. A change without a request id
// gets one. If that id has expired because this server lags, the change is retried with a new id.
func (s Store) Execute(ctx context.Context, changes ...*Change) {
	sent := make([]*Change, 0, len(changes))
	cmds := make([]*logv1.Command, 0, len(changes))
	for _, change := range changes {
		if change.Err != nil {
			continue
		}

		setPayloadHash(change.Command)
		if change.RequestID == "" {
			change.createID(s.Status().Applied)
		}
		change.Command.RequestId = change.RequestID
		sent = append(sent, change)
		cmds = append(cmds, change.Command)
	}
	if len(sent) == 0 {
		return
	}

	responses, err := s.Do(ctx, cmds...)
	if err != nil {
		for _, change := range sent {
			change.Err = err
		}
		return
	}

	var renewed []*Change
	for i, c := range sent {
		c.Response = responses[i]
		if c.needsNewID() {
			c.createID(c.Response.Revision)
			renewed = append(renewed, c)
		} else if refusal := c.Response.GetError(); refusal != nil {
			c.Err = &apierr.Refusal{Detail: refusal}
		}
	}
	s.Execute(ctx, renewed...)
}

// needsNewID reports whether an id that Execute has created has expired, and the response has a revision for a newer one.
func (c *Change) needsNewID() bool {
	isExpired := c.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
	isOwnID := c.idRevision != nil
	return isExpired && isOwnID && c.Response.Revision > *c.idRevision
}

// createID prepares an attempt with a new request id.
func (c *Change) createID(revision uint64) {
	c.RequestID = client.NewRequestID(revision)
	c.idRevision = &revision
	c.Response = nil

	// The node may still be reading the command of the previous attempt.
	c.Command = proto.CloneOf(c.Command)
}

// setPayloadHash hashes the operation, to detect a request id that is reused for another operation.
// The revision is left out: a client that reads the resource again before a retry sends the revision
// of its own change. An encrypted value is left out too, because each attempt has other bytes.
func setPayloadHash(cmd *logv1.Command) {
	op := cmd.Op
	if put := cmd.GetPutSecret(); put != nil {
		op = &logv1.Command_PutSecret{PutSecret: &logv1.PutSecretOp{Name: put.Name, Replace: put.Replace}}
	}
	if enable := cmd.GetEnableBackups(); enable != nil {
		op = &logv1.Command_EnableBackups{EnableBackups: &logv1.EnableBackupsOp{Settings: enable.Settings}}
	}
	if len(cmd.GetSetWebhook().GetEncryptedUrl()) > 0 {
		op = &logv1.Command_SetWebhook{SetWebhook: &logv1.SetWebhookOp{EncryptedUrl: []byte("any")}}
	}

	payload := &logv1.Command{Op: op, IfUid: cmd.IfUid, Tags: cmd.Tags, Project: cmd.Project}
	sum := sha256.Sum256(logv1.Encode(payload))
	cmd.PayloadHash = sum[:]
}

// Announce records that a node has an artifact, and retries while the cluster has no leader.
func (s Store) Announce(ctx context.Context, op *logv1.AnnounceArtifactOp) (*logv1.ArtifactRecord, error) {
	const retryInterval = 100 * time.Millisecond

	for {
		cmd := &logv1.Command{Principal: fmt.Sprintf("node %d", op.NodeId), Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: op}}
		change := &Change{Command: cmd}
		s.Execute(ctx, change)
		if apierr.Code(change.Err) != logv1.ErrorCode_ERROR_CODE_NO_QUORUM {
			return change.Response.GetArtifact(), change.Err
		}

		if !ctxtime.Sleep(ctx, retryInterval) {
			return nil, change.Err
		}
	}
}

// volumeReportTimeout is how long a host may take to report an uploaded volume.
const volumeReportTimeout = time.Minute

// AwaitVolume waits until the host's report that it has a volume is in the state.
func (s Store) AwaitVolume(ctx context.Context, uid string) (*logv1.ClusterVolume, error) {
	const pollInterval = 50 * time.Millisecond

	deadline := time.Now().Add(volumeReportTimeout)
	for {
		view, err := s.State(ctx, Stale)
		if err != nil {
			return nil, err
		}

		current := view.VolumeByUID(uid)
		if current.IsCreated() {
			return current, nil
		}
		if current == nil || time.Now().After(deadline) {
			return nil, errors.New("the volume's host has not confirmed the upload")
		}

		if !ctxtime.Sleep(ctx, pollInterval) {
			return nil, context.Cause(ctx)
		}
	}
}
