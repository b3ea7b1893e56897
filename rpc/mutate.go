package rpc

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
)

// submitMutation adds the request id and principal to a command, and submits it. The request id is
// also returned with an error, so that the client can retry.
func (s *Server) submitMutation(ctx context.Context, givenID string, cmd *logv1.Command) (*logv1.Response, string, error) {
	if err := s.checkMember(); err != nil {
		return nil, "", err
	}
	id := strings.ToLower(givenID)
	if _, ok := cluster.RequestRevision(id); !ok && id != "" {
		return nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "request_id", fmt.Sprintf("%.80q is not REVISION-RANDOM", givenID),
			"leave the field empty, or send an id such as "+client.NewRequestID(s.cfg.Backend.Status().Applied))
	}
	n := noteOf(ctx)
	first := n.revision == 0 // log the client's command, not a later rollback
	c := callerOf(ctx)
	cmd.RequestId, cmd.Principal, cmd.Credential = id, c.Name, c.credential
	if err := s.admitCommand(ctx, cmd); err != nil {
		return nil, id, err
	}
	resp, id, err := submitCommand(ctx, s.cfg.Backend, cmd)
	if first {
		n.id, n.revision = id, resp.GetRevision()
	}
	if call, ok := connect.CallInfoForHandlerContext(ctx); ok && first && err == nil {
		call.ResponseHeader().Set(apierr.RequestIDHeader, id)
	}
	return resp, id, err
}

// submitCommand executes a command, and returns a refusal as an error. A command without a request
// id gets one. If that id has expired because this server lags, the command is retried with a new
// id.
func submitCommand(ctx context.Context, b Backend, cmd *logv1.Command) (resp *logv1.Response, id string, err error) {
	if err := setPayloadHash(cmd); err != nil {
		return nil, cmd.RequestId, err
	}
	given, revision := cmd.RequestId != "", b.Status().Applied
	for {
		if !given { // the backend may still be reading the previous command
			cmd = proto.CloneOf(cmd)
			cmd.RequestId = client.NewRequestID(revision)
		}
		resp, err := b.Do(ctx, cmd)
		switch {
		case err != nil || resp.GetError() == nil:
			return resp, cmd.RequestId, err
		case given || resp.Error.Code != logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED || resp.Revision <= revision:
			return resp, cmd.RequestId, &apierr.Refusal{Detail: resp.Error}
		}
		revision = resp.Revision
	}
}

// setPayloadHash hashes the operation, to detect a request id that is reused for another operation.
// The revision is left out: a client that reads the resource again before a retry sends the revision
// of its own change.
func setPayloadHash(cmd *logv1.Command) error {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(&logv1.Command{Op: cmd.Op, IfUid: cmd.IfUid, Tags: cmd.Tags})
	if err != nil {
		return err
	}
	h := sha256.Sum256(b)
	cmd.PayloadHash = h[:]
	return nil
}

// checkMember returns an error unless this node is in a cluster.
func (s *Server) checkMember() error {
	if s.cfg.Backend.Status().Identity.ClusterID != "" {
		return nil
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", "this node is not in a cluster yet",
		"create one with 'blixard cluster init', or join one with 'blixard cluster join TOKEN'")
}

func (s *Server) readState(ctx context.Context, stale bool) (*cluster.State, error) {
	if err := s.checkMember(); err != nil {
		return nil, err
	}
	return s.cfg.Backend.Read(ctx, stale)
}

// findNamed returns the record with a name, and the state that has it.
func findNamed[T any](ctx context.Context, s *Server, name string, stale bool, get func(*cluster.State, string) *T, missing *text.Template) (*cluster.State, *T, error) {
	if err := refusalError(vmspec.ValidateName(name)); err != nil {
		return nil, nil, err
	}
	view, err := s.readState(ctx, stale)
	if err != nil {
		return nil, nil, err
	}
	record := get(view, name)
	if record == nil {
		return nil, nil, notFound(missing, name)
	}
	return view, record, nil
}

// toResponse converts the result of a handler for Connect. An error carries the request id.
func toResponse[T any](msg *T, id string, err error) (*T, error) {
	if err != nil {
		return nil, apierr.Wire(err, id)
	}
	return msg, nil
}

// notFound returns the error of core/cluster for a resource that does not exist.
func notFound(t *text.Template, name string) error {
	return &apierr.Refusal{Detail: text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", t, name)}
}

// refusalError turns a refusal by core/cluster into an error.
func refusalError(e *logv1.Error) error {
	if e == nil {
		return nil
	}
	if slices.ContainsFunc(e.Args, func(a string) bool { return text.Marked([]byte(a)) }) {
		e = proto.CloneOf(e)
		for i, a := range e.Args {
			e.Args[i] = text.Sentence(a)
		}
	}
	return &apierr.Refusal{Detail: e}
}
