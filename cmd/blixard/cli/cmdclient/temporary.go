package cmdclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// sessionRenewal is a quarter of the time after which the cluster ends a session.
const sessionRenewal = 5 * time.Second

var errSessionEnded = errors.New("the command did not reach the cluster for 20 s, so the cluster ended its lock")

func (cli *Client) endSession(id uint64) {
	ctx, cancel := cli.cleanupContext()
	defer cancel()
	// If the cluster can't be reached now, it ends the session by itself.
	_, _ = cli.API.Session.DeleteSession(ctx, &blixardv1.DeleteSessionRequest{Id: id})
}

// WithLock waits for a lock of the cluster, and runs do with the id of the session that has it. held ends with that session.
func (cli *Client) WithLock(lock string, do func(held context.Context, id uint64) error) error {
	id, err := cli.acquireLock(lock)
	if err != nil {
		return err
	}
	defer cli.endSession(id)

	held, cancel := context.WithCancelCause(cli.parent)
	defer cancel(nil)
	go cli.renewSession(held, cancel, id)
	return do(held, id)
}

// acquireLock waits until a lock is free, and returns the id of a new cluster session that has it.
func (cli *Client) acquireLock(lock string) (id uint64, _ error) {
	created, err := cli.API.Session.CreateSession(cli.ctx, &blixardv1.CreateSessionRequest{Lock: lock})
	if connect.CodeOf(err) != connect.CodeAlreadyExists {
		return created.GetId(), err
	}

	refusal := err
	fmt.Fprintf(cli.Err, "Waiting: %s. A killed command releases it after 20 s.\n", failure.AsFailure(refusal).What)
	for connect.CodeOf(err) == connect.CodeAlreadyExists {
		time.Sleep(time.Second)
		created, err = cli.API.Session.CreateSession(cli.ctx, &blixardv1.CreateSessionRequest{Lock: lock})
	}
	if err == nil {
		return created.GetId(), nil
	}

	// The refusal explains more than a timeout would.
	wasInterrupted := cli.parent.Err() != nil
	if cli.IsTimeUp(err) && !wasInterrupted {
		return 0, refusal
	}
	return 0, err
}

// renewSession renews a cluster session until ctx ends, and calls lost if the session has expired.
func (cli *Client) renewSession(ctx context.Context, lost context.CancelCauseFunc, id uint64) {
	for {
		if !ctxtime.Sleep(ctx, sessionRenewal) {
			return
		}

		_, err := cli.API.Session.RenewSession(ctx, &blixardv1.RenewSessionRequest{Id: id})
		if connect.CodeOf(err) == connect.CodeFailedPrecondition {
			lost(errSessionEnded)
			return
		}
	}
}

// cleanupContext returns a short context that stays valid after the command is canceled.
func (cli *Client) cleanupContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(cli.ctx), 10*time.Second)
}
