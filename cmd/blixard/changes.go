package main

import (
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// A command with several names requests all changes, waits for all of them, and prints one table. So
// the changes run in parallel, and a failure affects only its own name.

// acceptedChange is a change that the cluster has accepted.
type acceptedChange struct {
	name    string
	request string // the id of the change
	wait    *wait  // nil if nothing is left to wait for
	show    func() commandOutput
}

// commandOutput is the output of a command for one name.
type commandOutput struct {
	message proto.Message
	table   table
	text    string // replaces the table, if set
}

// wait describes how to poll a change until it is complete.
type wait struct {
	what string // such as "create web"
	next string // the advice if the wait ends early
	// get fetches the current state, and may block until the state changes, for at most patience.
	get  func(patience time.Duration) error
	done func() (state string, done bool, err error) // evaluates the result of get
	// detail returns extra progress text, shown on a terminal if this is the only wait. close releases
	// its resources. Both may be nil.
	detail func() string
	close  func()

	state    string // as last seen
	throttle progressThrottle
	ended    bool
	err      error
}

// waitFor is a wait for a resource of type T.
type waitFor[T any] struct {
	wait
	last T // as last seen; the zero value once it is gone
}

// newWait returns a wait that calls get and then done. For a deleted resource, get returns the zero
// value or a NotFound error.
func newWait[T any](what, next string, get func() (T, error), done func(T) (state string, ended bool, err error)) *waitFor[T] {
	w := &waitFor[T]{wait: wait{what: what, next: next}}
	w.get = func(time.Duration) error {
		now, err := get()
		if connect.CodeOf(err) == connect.CodeNotFound {
			err = nil
		}
		if err == nil {
			w.last = now
		}
		return err
	}
	w.done = func() (string, bool, error) { return done(w.last) }
	return w
}

// changeAll requests a change for each name, waits if --wait is set, and prints the results. If
// prepare is not nil, it runs before each request, for example to upload files.
func (s *session) changeAll(names []string, prepare func(name string) error, ask func(requestID, name string) (*acceptedChange, error)) error {
	var accepted []*acceptedChange
	refused := s.changeEach(names, func(name string) error {
		if prepare != nil {
			if err := prepare(name); err != nil {
				return err
			}
		}
		return s.runChange(func(id string) error {
			c, err := ask(id, name)
			if err == nil {
				c.name, c.request = name, id
				accepted = append(accepted, c)
			}
			return err
		})
	})
	if s.g.Wait {
		var waits []*wait
		for _, c := range accepted {
			if c.wait != nil {
				waits = append(waits, c.wait)
			}
		}
		s.awaitAll(waits)
	}
	var results []commandOutput
	failed := map[string]error{}
	for _, c := range accepted {
		if c.wait != nil && c.wait.err != nil {
			failed[c.name] = &failure.RequestError{Id: c.request, Err: c.wait.err}
			continue
		}
		results = append(results, c.show())
	}
	if err := s.showAll(results); err != nil {
		return err
	}
	if len(accepted) == 0 || s.parent.Err() != nil && refused != nil {
		return refused
	}
	return s.summarizeFailures(names, len(names)-len(accepted), failed)
}

// summarizeFailures prints the failures of several names and returns one error. The exit code is 7
// if some names failed, and that of the first failure if all did. explained counts the failures that
// were already printed.
func (s *session) summarizeFailures(names []string, explained int, failed map[string]error) error {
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
		failure.Explain(s.err, err, "")
	}
	count := explained + len(failed)
	if count == 0 {
		return nil
	}
	code := failure.ExitPartial
	if count == len(names) && first != nil {
		code = failure.AsFailure(first).Code
	}
	return &failure.Failure{Code: code, What: fmt.Sprintf("%d of %d failed", count, len(names))}
}

// showAll prints the results for several names as one table.
func (s *session) showAll(results []commandOutput) error {
	if s.g.Output != "table" && s.g.Output != "wide" {
		for i, r := range results {
			if s.g.Output == "yaml" && i > 0 {
				fmt.Fprintln(s.out, "---")
			}
			if err := s.printResult(s.g, r.message, func() table { return r.table }); err != nil {
				return err
			}
		}
		return nil
	}
	var all table
	for _, r := range results {
		if r.text != "" {
			fmt.Fprint(s.out, r.text)
			continue
		}
		all.head, all.wide = r.table.head, r.table.wide
		all.rows = append(all.rows, r.table.rows...)
		all.notes = append(all.notes, r.table.notes...)
	}
	if len(all.rows) == 0 {
		return nil
	}
	return all.printTo(s.out, s.g.Output == "wide")
}

// longestPause is the longest time between two updates of the progress.
const longestPause = 500 * time.Millisecond

// awaitAll waits until each change is done or has failed, and shows the progress. The wait continues
// while no server answers or the cluster has no leader.
func (s *session) awaitAll(all []*wait) {
	p := s.newProgress()
	defer p.clearLine()
	defer func() {
		for _, w := range all {
			if w.close != nil {
				w.close()
			}
		}
	}()
	start := time.Now()
	for pause := 20 * time.Millisecond; ; pause = min(pause*3/2, longestPause) {
		round := time.Now()
		var waiting []*wait
		var states []string
		for _, w := range all {
			if !w.ended {
				s.pollChange(w, max(0, longestPause-time.Since(round)))
			}
			if !w.ended {
				waiting = append(waiting, w)
				states = append(states, w.what+": "+w.state)
			}
		}
		if len(waiting) == 0 {
			return
		}
		text := strings.Join(states, " | ")
		if len(all) > 1 {
			text = fmt.Sprintf("%d of %d done | %s", len(all)-len(waiting), len(all), text)
		}
		more := ""
		if w := waiting[0]; p.w != nil && len(all) == 1 && w.detail != nil {
			more = w.detail()
		}
		p.setLine("%s (%ds)%s", text, int(time.Since(start).Seconds()), more)
		for _, w := range waiting {
			if p.w == nil && w.throttle.shouldPrint(w.state, time.Now()) {
				fmt.Fprintf(s.err, "%s: %s\n", w.what, w.state)
			}
		}
		select {
		case <-time.After(pause - time.Since(round)):
			continue
		case <-s.ctx.Done():
		}
		for _, w := range waiting {
			w.ended, w.err = true, s.unfinishedError(w)
		}
		return
	}
}

// pollChange fetches the state of a change once, and updates w.
func (s *session) pollChange(w *wait, patience time.Duration) {
	if w.state == "" {
		w.state = "no answer yet"
	}
	switch err := w.get(patience); {
	case err == nil:
		w.state, w.ended, w.err = w.done()
		w.ended = w.ended || w.err != nil
	case s.isTimeUp(err):
	case connect.CodeOf(err) == connect.CodeUnavailable:
		w.state = failure.AsFailure(err).What
	default:
		w.ended, w.err = true, err
	}
}

// unfinishedError returns the error for a wait that timed out or was interrupted.
func (s *session) unfinishedError(w *wait) error {
	f := &failure.Failure{Code: failure.ExitTimeout,
		What: fmt.Sprintf("%s: not done within %s; the cluster continues", w.what, s.timeLimit),
		Why:  "last seen: " + w.state, Next: w.next}
	if s.parent.Err() != nil {
		f.Code, f.What = failure.ExitInterrupted, w.what+": interrupted; the cluster continues"
	}
	return f
}

// awaitChange waits for one change, and returns the changed resource.
func awaitChange[T any](s *session, w *waitFor[T]) (T, error) {
	s.awaitAll([]*wait{&w.wait})
	return w.last, w.err
}
