package session

import (
	"context"
	"errors"
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Change is a change that the cluster has accepted. Wait.Change and Completed create one.
type Change struct {
	name      string
	requestID string
	wait      *poller // nil if nothing is left to wait for
	show      func() output.Result
	// Finish is an optional last step after the wait. An error fails the change.
	Finish func() error
}

// Completed returns a change that needs no wait.
func Completed(result output.Result) *Change {
	return &Change{show: func() output.Result { return result }}
}

// ChangeAll requests a change for each name, waits if --wait is set, and prints the results. If
// prepare is not nil, it runs before each request, for example to upload files.
func (s *Session) ChangeAll(names []string, prepare func(name string) error, request func(requestID, name string) (*Change, error)) error {
	var accepted []*Change
	requestErr := s.ChangeEach(names, func(name string) error {
		if prepare != nil {
			if err := prepare(name); err != nil {
				return err
			}
		}
		return s.RunChange(func(id string) error {
			c, err := request(id, name)
			if err == nil {
				c.name = name
				c.requestID = id
				accepted = append(accepted, c)
			}
			return err
		})
	})
	return s.finishChanges(names, accepted, requestErr)
}

// finishChanges waits for the accepted changes if --wait is set, and prints the results. requestErr is that of ChangeEach.
func (s *Session) finishChanges(names []string, accepted []*Change, requestErr error) error {
	if s.Flags.Wait {
		var waits []*poller
		for _, c := range accepted {
			if c.wait != nil {
				waits = append(waits, c.wait)
			}
		}
		s.awaitAll(waits)
	}
	var results []output.Result
	failed := map[string]error{}
	for _, c := range accepted {
		if c.Finish != nil && c.wait.ended && c.wait.err == nil {
			c.wait.err = c.Finish()
		}
		if c.wait != nil && c.wait.err != nil {
			failed[c.name] = &failure.RequestError{ID: c.requestID, Err: c.wait.err}
			continue
		}
		results = append(results, c.show())
	}
	if err := s.PrintAll(results); err != nil {
		return err
	}
	if len(accepted) == 0 || s.parent.Err() != nil && requestErr != nil {
		return requestErr
	}
	return s.summarizeFailures(names, len(names)-len(accepted), failed)
}

// summarizeFailures prints the failures of several names and returns one error. The exit code is 7
// if some names failed, and that of the first failure if all did. explained counts the failures that
// were already printed.
func (s *Session) summarizeFailures(names []string, printed int, failed map[string]error) error {
	var first error
	for _, name := range names {
		err := failed[name]
		if err == nil {
			continue
		}
		if len(names) == 1 || s.parent.Err() != nil { // an interruption concerns all of them
			return err
		}
		if first == nil {
			first = err
		}
		s.PrintError(err, "")
	}
	count := printed + len(failed)
	if count == 0 {
		return nil
	}
	code := failure.ExitPartial
	if count == len(names) && first != nil {
		code = failure.AsFailure(first).Code
	}
	return &failure.Failure{Code: code, What: fmt.Sprintf("%d of %d failed", count, len(names))}
}

// RunChange runs one mutation with the user's request id or a new one. Errors include the id.
func (s *Session) RunChange(do func(requestID string) error) error {
	withID := func(id string) error {
		if err := do(id); err != nil {
			return &failure.RequestError{ID: id, Err: err}
		}
		return nil
	}
	if s.Flags.RequestID != "" {
		return withID(s.Flags.RequestID)
	}
	return s.Change(s.ctx, withID)
}

// ChangeEach is like ForEachName for mutations, but rejects --request-id with several names, and
// fails the remaining names after the time limit.
func (s *Session) ChangeEach(names []string, do func(name string) error) error {
	if err := s.checkRequestID(names); err != nil {
		return err
	}
	return s.ForEachName(names, func(name string) error {
		if err := s.checkTimeLeft(name); err != nil && name != names[0] {
			return err
		}
		return do(name)
	})
}

func (s *Session) checkRequestID(names []string) error {
	if len(names) > 1 && s.Flags.RequestID != "" {
		return failure.Usagef("--request-id identifies one change, but the command has %d names", len(names))
	}
	return nil
}

// checkTimeLeft returns the error for a name that has not been changed, if the time limit has been reached.
func (s *Session) checkTimeLeft(name string) error {
	if !errors.Is(s.ctx.Err(), context.DeadlineExceeded) {
		return nil
	}
	return &failure.Failure{Code: failure.ExitTimeout, What: name + " was not changed",
		Why: fmt.Sprintf("the time limit of %s for all names was reached", s.timeLimit), Next: "increase --timeout, or use fewer names"}
}

// ForEachName calls do for each name, prints the failures, and returns one error. The exit code is 7
// if some names failed, and that of the first failure if all did.
func (s *Session) ForEachName(names []string, do func(name string) error) error {
	var first error
	failed := 0
	for _, n := range names {
		if err := do(n); err != nil {
			failed++
			if errors.Is(s.ctx.Err(), context.Canceled) {
				return err // interrupted: skip the remaining names
			}
			if first == nil {
				first = err
			}
			if len(names) > 1 {
				s.PrintError(err, "")
			}
		}
	}
	switch {
	case failed == 0:
		return nil
	case len(names) == 1:
		return first
	}
	code := failure.ExitPartial
	if failed == len(names) {
		code = failure.AsFailure(first).Code
	}
	return &failure.Failure{Code: code, What: fmt.Sprintf("%d of %d failed", failed, len(names))}
}
