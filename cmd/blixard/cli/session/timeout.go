package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"
)

// defaultTimeout is the default of --timeout.
const defaultTimeout = 2 * time.Minute

// BuildTimeout is the default --timeout for a VM that Nix builds: a host's limit for one build, plus
// a margin.
const BuildTimeout = time.Hour + 5*time.Minute

// Context returns the context for calls, which ends with the time limit.
func (s *Session) Context() context.Context { return s.ctx }

// CommandContext returns the context for streams, which ends only when the command is interrupted.
func (s *Session) CommandContext() context.Context { return s.parent }

// TimeLimit returns the length of the current time limit.
func (s *Session) TimeLimit() time.Duration { return s.timeLimit }

// endAfter sets the deadline of the session to d after its start.
func (s *Session) endAfter(d time.Duration) {
	s.cancel()
	s.timeLimit = d
	s.ctx, s.cancel = context.WithDeadlineCause(s.parent, s.began.Add(d), fmt.Errorf("not done within %s", d))
}

// restartTimeout starts the time limit again.
func (s *Session) restartTimeout() { s.RestartTimeout(s.timeLimit) }

// Deadline returns when the time limit ends.
func (s *Session) Deadline() time.Time { return s.began.Add(s.timeLimit) }

// ExtendTimeout raises the time limit to d, unless the user has set --timeout.
func (s *Session) ExtendTimeout(d time.Duration) {
	if s.Flags.Timeout == nil && d > s.timeLimit {
		s.endAfter(d)
	}
}

// SuspendTimeout lifts the default time limit during the transfer of an image, which can take any
// time. The limit starts again afterwards.
func (s *Session) SuspendTimeout() (resume func()) {
	if s.Flags.Timeout != nil {
		return func() {}
	}
	s.ctx = s.parent
	return s.restartTimeout
}

// RenewTimeout gives the next part of a command its own time, unless --timeout limits the whole.
func (s *Session) RenewTimeout(d time.Duration) {
	if s.Flags.Timeout == nil {
		s.RestartTimeout(d)
	}
}

// RestartTimeout gives the rest of a command its own time, even after --timeout has passed. The steps
// that undo a failed change need that.
func (s *Session) RestartTimeout(d time.Duration) {
	s.began = time.Now()
	s.endAfter(d)
}

// IsTimeUp reports whether err only means that the session has timed out or was canceled. A call can
// notice the deadline shortly before the context does.
func (s *Session) IsTimeUp(err error) bool {
	if s.ctx.Err() != nil {
		return true
	}
	if errors.Is(err, context.DeadlineExceeded) || connect.CodeOf(err) == connect.CodeDeadlineExceeded {
		return true
	}

	const margin = 20 * time.Millisecond
	deadline, hasDeadline := s.ctx.Deadline()
	return hasDeadline && time.Until(deadline) < margin
}
