package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// The pause between two attempts of a call or a stream doubles from firstRetryPause to maxRetryPause.
const (
	firstRetryPause = 10 * time.Millisecond
	maxRetryPause   = 500 * time.Millisecond
)

// slowClusterFactor multiplies Client.ResponseTimeout for a call for which most servers were too slow. With syncs
// of 2 s, a change takes longer than the default at any server.
const slowClusterFactor = 4

// retryInterceptor adds a default deadline, a request id and retries to unary calls.
func (c *Client) retryInterceptor(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		if _, ok := ctx.Deadline(); !ok {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, DefaultTimeout)
			defer cancel()
		}

		givenID, isMutation := requestID(req)
		if isMutation {
			c.approachLeader(req.Spec().Procedure)
		}
		needsID := isMutation && givenID == ""
		if !needsID {
			return c.callWithRetries(ctx, next, req, isMutation)
		}

		// The id goes into a header and not into the message, which the caller may send again as another change.
		var resp connect.AnyResponse
		err := c.Change(ctx, func(id string) (err error) {
			withID := context.WithValue(ctx, requestIDKey{}, id)
			resp, err = c.callWithRetries(withID, next, req, isMutation)
			return err
		})
		return resp, err
	}
}

// callWithRetries repeats a call at the next server until it succeeds, fails permanently or ctx
// ends.
func (c *Client) callWithRetries(ctx context.Context, next connect.UnaryFunc, req connect.AnyRequest, isMutation bool) (connect.AnyResponse, error) {
	began := time.Now()
	history := attempts{isMutation: isMutation, lastContact: began}
	for pause := firstRetryPause; ; pause = min(2*pause, maxRetryPause) {
		at := c.cursor.at.Load()
		attemptBegan := time.Now()
		resp, err := c.callOnce(ctx, next, req, c.attemptTimeout(history.slowAttempts))
		if err == nil {
			return resp, nil
		}

		// A server gives up shortly before the client would, so a slow attempt need not end with a timeout.
		if time.Since(attemptBegan) > c.ResponseTimeout*3/4 {
			history.slowAttempts++
		}

		// A refusal is more useful than the deadline, which a server may notice before the client does.
		isOutOfTime := ctx.Err() != nil || connect.CodeOf(err) == connect.CodeDeadlineExceeded
		if isOutOfTime && history.lastRefusal != nil {
			return nil, history.lastRefusal
		}
		if ctx.Err() != nil || !isRetryable(err) {
			return resp, history.markUnexecuted(err)
		}

		history.record(err)
		if history.isHopeless(err, len(c.servers.get())) {
			return nil, err
		}

		if !isMutation {
			c.reportDelay(time.Since(began), err)
		}

		c.cursor.advanceFrom(at)
		if !ctxtime.Sleep(ctx, pause/2+rand.N(pause)) {
			return nil, err // more useful than the deadline
		}
	}
}

// attemptTimeout returns how long one of several servers may take. A working cluster has a majority that responds.
// So if most servers were too slow, the cluster is slow, and a change of the server only discards the work so far.
func (c *Client) attemptTimeout(slowAttempts int) time.Duration {
	if 2*slowAttempts > len(c.servers.get()) {
		return slowClusterFactor * c.ResponseTimeout
	}
	return c.ResponseTimeout
}

// reportDelay calls Delayed if a call has waited for a noticeable time.
func (c *Client) reportDelay(waited time.Duration, err error) {
	if c.Delayed != nil && waited > noticeableDelay {
		c.Delayed(err)
	}
}

// attempts is what the failed attempts of one call have shown.
type attempts struct {
	isMutation bool
	// mayBeExecuted means that an attempt of a mutation may have reached a server.
	mayBeExecuted bool
	// lastContact is when a server last accepted a connection, or else when the call began.
	lastContact time.Time
	// lastRefusal is the last error that a server has sent.
	lastRefusal error
	tlsFailures int
	// slowAttempts have used most of Client.ResponseTimeout.
	slowAttempts int
}

// record adds an attempt that has failed with an error for which isRetryable is true.
func (a *attempts) record(err error) {
	if ErrorDetail(err) != nil {
		a.lastRefusal = err
	}

	switch {
	case isTLS(err):
		a.tlsFailures++
	case !isDial(err):
		a.lastContact = time.Now()
		a.mayBeExecuted = a.isMutation
	}
}

// isHopeless reports whether the call should end before its deadline, because none of a number of servers is
// reachable. err is the error of the last attempt.
func (a *attempts) isHopeless(err error, servers int) bool {
	// Only the answer of a server could add addresses.
	if servers == 0 {
		return true
	}
	// A rejected certificate stays rejected.
	if isTLS(err) && a.tlsFailures >= servers {
		return true
	}
	// Only a retry can tell whether such a change was executed.
	if a.mayBeExecuted {
		return false
	}
	return time.Since(a.lastContact) > connectRetryTime
}

// markUnexecuted returns the final error of a call, as an unexecutedError if Change may repeat the call with a new id.
// If an earlier attempt may have been executed, a new id could execute the change twice.
func (a *attempts) markUnexecuted(err error) error {
	isFirstArrival := a.isMutation && !a.mayBeExecuted
	if isFirstArrival && vocab.ErrorReasonOf(ErrorDetail(err)) == vocab.ErrorRequestIDExpired {
		return unexecutedError{err}
	}
	return err
}

// callOnce makes one attempt. With several servers, the attempt has its own timeout, so that time
// remains for the others.
func (c *Client) callOnce(ctx context.Context, next connect.UnaryFunc, req connect.AnyRequest, timeout time.Duration) (connect.AnyResponse, error) {
	attemptCtx := ctx
	hasOwnTimeout := len(c.servers.get()) > 1 && !waitsForOneServer[req.Spec().Procedure]
	if hasOwnTimeout {
		var cancel context.CancelFunc
		attemptCtx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}

	resp, err := next(attemptCtx, req)
	c.learnRevision(headerOf(resp, err))
	if err == nil {
		return resp, nil
	}

	// A timeout with a detail is a server's answer, such as that of WaitVM.
	isUnanswered := connect.CodeOf(err) == connect.CodeDeadlineExceeded && ErrorDetail(err) == nil
	switch {
	case !isUnanswered:
		return resp, err
	case hasOwnTimeout && ctx.Err() == nil: // time remains for the next server
		return nil, connect.NewError(connect.CodeUnavailable, c.noAnswer())
	case !connect.IsWireError(err):
		return nil, connect.NewError(connect.CodeDeadlineExceeded, c.noAnswer())
	default:
		return nil, err
	}
}

// learnRevision stores the revision in the header of an answer, for the next request id.
func (c *Client) learnRevision(header http.Header) {
	revision, _ := strconv.ParseUint(header.Get(revisionHeader), 10, 64) // 0 without the header
	if revision != 0 {
		c.revision.Store(revision)
	}
}

// NoAnswerError is the cause of a call that no server has answered before its deadline.
type NoAnswerError struct {
	// Servers has the addresses of all servers of the client.
	Servers []string
}

func (e *NoAnswerError) Error() string {
	return fmt.Sprintf("no answer from %s in time", strings.Join(e.Servers, ", "))
}

func (c *Client) noAnswer() error { return &NoAnswerError{Servers: slices.Clone(c.servers.get())} }

// waitsForOneServer lists the calls for which a late answer is no reason to try another server.
var waitsForOneServer = map[string]bool{
	// These wait for a service outside of the cluster.
	blixardv1connect.BackupServiceEnableBackupsProcedure: true,
	blixardv1connect.BackupServiceListBackupsProcedure:   true,
	blixardv1connect.AlertServiceSetWebhookProcedure:     true,
	blixardv1connect.IngressServiceGetIngressProcedure:   true,

	// These change the called node itself, and have no request id for a retry.
	blixardv1connect.ClusterServiceCreateClusterProcedure: true,
	blixardv1connect.ClusterServiceJoinClusterProcedure:   true,
	blixardv1connect.ClusterServiceRejoinClusterProcedure: true,
}

// isRetryable reports whether a server returned UNAVAILABLE, or the connection broke. Connect has
// several codes for a broken connection.
func isRetryable(err error) bool {
	switch connect.CodeOf(err) {
	case connect.CodeUnavailable:
		return true
	case connect.CodeCanceled, connect.CodeUnknown:
		return !connect.IsWireError(err)
	}
	return false
}

// headerOf returns the header of an answer, which may be an error.
func headerOf(resp connect.AnyResponse, err error) http.Header {
	if err == nil {
		return resp.Header()
	}
	if connectErr, ok := errors.AsType[*connect.Error](err); ok {
		return connectErr.Meta()
	}
	return nil
}
