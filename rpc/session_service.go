package rpc

import (
	"context"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// sessionService is SessionService of the public API.
type sessionService struct{ *Server }

func (s sessionService) CreateSession(ctx context.Context, req *blixardv1.CreateSessionRequest) (*blixardv1.Session, error) {
	return submitChange(ctx, s.Server, req, sessionCommand(0, false), sessionOf)
}

func sessionOf(resp *logv1.Response) *blixardv1.Session {
	return &blixardv1.Session{Id: resp.GetSession().GetId()}
}

func (s sessionService) RenewSession(ctx context.Context, req *blixardv1.RenewSessionRequest) (*blixardv1.Session, error) {
	if err := checkSessionID(req.Id); err != nil {
		return toResponse[blixardv1.Session](nil, "", err)
	}
	return submitChange(ctx, s.Server, req, sessionCommand(req.Id, false), sessionOf)
}

func (s sessionService) DeleteSession(ctx context.Context, req *blixardv1.DeleteSessionRequest) (*blixardv1.Session, error) {
	if err := checkSessionID(req.Id); err != nil {
		return toResponse[blixardv1.Session](nil, "", err)
	}
	return submitChange(ctx, s.Server, req, sessionCommand(req.Id, true), func(*logv1.Response) *blixardv1.Session {
		return &blixardv1.Session{Id: req.Id}
	})
}

func sessionCommand(id uint64, end bool) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_SessionOp{SessionOp: &logv1.SessionOp{Id: id, End: end}}}
}

func checkSessionID(id uint64) error {
	if id != 0 {
		return nil
	}
	return refusalError(vmspec.Invalid("id", "the session is missing", "use the id that CreateSession returned"))
}
