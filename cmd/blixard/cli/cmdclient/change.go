package cmdclient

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
func (cli *Client) ChangeAll(names []string, prepare func(name string) error, request func(requestID, name string) (*Change, error)) error {
	var accepted []*Change
	requestErr := cli.ChangeEach(names, func(name string) error {
		if prepare != nil {
			if err := prepare(name); err != nil {
				return err
			}
		}

		return cli.RunChange(func(id string) error {
			change, err := request(id, name)
			if err != nil {
				return err
			}
			change.name = name
			change.requestID = id
			accepted = append(accepted, change)
			return nil
		})
	})
	return cli.finishChanges(names, accepted, requestErr)
}

// finishChanges waits for the accepted changes if --wait is set, and prints the results. requestErr is that of ChangeEach.
func (cli *Client) finishChanges(names []string, accepted []*Change, requestErr error) error {
	if cli.Flags.Wait {
		cli.awaitAll(waitsOf(accepted))
	}

	var results []output.Result
	failed := map[string]error{}
	for _, change := range accepted {
		if err := change.finish(); err != nil {
			failed[change.name] = &failure.RequestError{ID: change.requestID, Err: err}
			continue
		}
		results = append(results, change.show())
	}
	if err := cli.PrintAll(results); err != nil {
		return err
	}
	if cli.Flags.Wait {
		cli.WarnAboutFirewalls(runningVMs(results)...)
	}

	requestsWereInterrupted := requestErr != nil && cli.parent.Err() != nil
	if len(accepted) == 0 || requestsWereInterrupted {
		return requestErr
	}
	refused := len(names) - len(accepted)
	return cli.summarizeFailures(names, refused, failed)
}

func waitsOf(changes []*Change) (waits []*poller) {
	for _, change := range changes {
		if change.wait != nil {
			waits = append(waits, change.wait)
		}
	}
	return waits
}

// finish returns the error of the wait, or else runs the last step. With --no-wait, the wait has not
// ended, and the step is omitted.
func (c *Change) finish() error {
	if c.wait == nil {
		return nil
	}
	if c.wait.err != nil {
		return c.wait.err
	}
	if c.Finish == nil || !c.wait.ended {
		return nil
	}
	return c.Finish()
}

// summarizeFailures prints the failures of several names and returns one error, like ForEachName.
// printed counts other failures, which were already printed.
func (cli *Client) summarizeFailures(names []string, printed int, failed map[string]error) error {
	var first error
	for _, name := range names {
		err := failed[name]
		if err == nil {
			continue
		}
		if len(names) == 1 || cli.parent.Err() != nil { // an interruption concerns all of them
			return err
		}

		if first == nil {
			first = err
		}
		cli.PrintError(err, "")
	}
	return countFailures(printed+len(failed), len(names), first)
}

// countFailures returns the error of a command with several names, or nil if none has failed. first may be nil.
func countFailures(failed, total int, first error) error {
	if failed == 0 {
		return nil
	}

	code := failure.ExitPartial
	if failed == total && first != nil {
		code = failure.AsFailure(first).Code
	}
	return &failure.Failure{Code: code, What: fmt.Sprintf("%d of %d failed", failed, total)}
}

// RunChange runs one mutation with the user's request id or a new one. Errors include the id.
func (cli *Client) RunChange(do func(requestID string) error) error {
	withID := func(id string) error {
		if err := do(id); err != nil {
			return &failure.RequestError{ID: id, Err: err}
		}
		return nil
	}

	if cli.Flags.RequestID != "" {
		return withID(cli.Flags.RequestID)
	}
	return cli.Change(cli.ctx, withID)
}

// ChangeEach is like ForEachName for mutations, but rejects --request-id with several names, and
// fails the remaining names after the time limit.
func (cli *Client) ChangeEach(names []string, do func(name string) error) error {
	if err := cli.checkRequestID(names); err != nil {
		return err
	}
	return cli.ForEachName(names, func(name string) error {
		if name != names[0] {
			if err := cli.checkTimeLeft(name); err != nil {
				return err
			}
		}
		return do(name)
	})
}

func (cli *Client) checkRequestID(names []string) error {
	if len(names) > 1 && cli.Flags.RequestID != "" {
		return failure.Usagef("--request-id identifies one change, but the command has %d names", len(names))
	}
	return nil
}

// checkTimeLeft returns the error for a name that has not been changed, if the time limit has been reached.
func (cli *Client) checkTimeLeft(name string) error {
	if !errors.Is(cli.ctx.Err(), context.DeadlineExceeded) {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitTimeout,
		What: name + " was not changed",
		Why:  fmt.Sprintf("the time limit of %s for all names was reached", cli.timeLimit),
		Next: "increase --timeout, or use fewer names",
	}
}

// ForEachName calls do for each name, prints the failures, and returns one error. The exit code is 7
// if some names failed, and that of the first failure if all did.
func (cli *Client) ForEachName(names []string, do func(name string) error) error {
	var first error
	failed := 0
	for _, name := range names {
		err := do(name)
		if err == nil {
			continue
		}
		wasInterrupted := errors.Is(cli.ctx.Err(), context.Canceled)
		if len(names) == 1 || wasInterrupted {
			return err
		}

		failed++
		if first == nil {
			first = err
		}
		cli.PrintError(err, "")
	}
	return countFailures(failed, len(names), first)
}
