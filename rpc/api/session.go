package api

import (
	"context"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
)

type sessionService struct{ editor }

// NewSessionService returns SessionService of the public API.
func NewSessionService(store backend.Store, changes *gate.Submitter) blixardv1connect.SessionServiceHandler {
	return sessionService{editor{store, changes}}
}

func (s sessionService) CreateSession(ctx context.Context, req *blixardv1.CreateSessionRequest) (*blixardv1.Session, error) {
	cmd := sessionCommand(&logv1.SessionOp{Lock: req.Lock})
	return submitChange(ctx, s.changes, req, cmd, sessionOf)
}

func sessionOf(resp *logv1.Response) *blixardv1.Session {
	return &blixardv1.Session{Id: resp.GetSession().GetId()}
}

func (s sessionService) RenewSession(ctx context.Context, req *blixardv1.RenewSessionRequest) (*blixardv1.Session, error) {
	if err := checkSessionID(req.Id); err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, sessionCommand(&logv1.SessionOp{Id: req.Id}), sessionOf)
}

func (s sessionService) DeleteSession(ctx context.Context, req *blixardv1.DeleteSessionRequest) (*blixardv1.Session, error) {
	if err := checkSessionID(req.Id); err != nil {
		return nil, err
	}
	cmd := sessionCommand(&logv1.SessionOp{Id: req.Id, End: true})
	return submitChange(ctx, s.changes, req, cmd, func(*logv1.Response) *blixardv1.Session {
		return &blixardv1.Session{Id: req.Id}
	})
}

func (s sessionService) GetLock(ctx context.Context, req *blixardv1.GetLockRequest) (*blixardv1.Lock, error) {
	if req.Name == "" {
		return nil, apierr.Invalid("name", "the name of the lock is missing", "use a name such as project/shop")
	}
	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return nil, err
	}

	lock := &blixardv1.Lock{Name: req.Name}
	for session := range view.Sessions { // the state limits their number
		if session.Lock == req.Name && !session.Ended {
			lock.Owner = session.Owner
		}
	}
	return lock, nil
}

func sessionCommand(op *logv1.SessionOp) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_SessionOp{SessionOp: op}}
}

func checkSessionID(id uint64) error {
	if id != 0 {
		return nil
	}
	return apierr.Invalid("id", "the session is missing", "use the id that CreateSession returned")
}
