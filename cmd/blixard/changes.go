package main

import (
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// A command that changes several things asks for all changes, then waits for all of
// them, and prints one table. So nothing waits for another one, and a failure concerns
// only its own name.

// changed is a change that the cluster has accepted.
type changed struct {
	name    string
	request string // the id of the change
	wait    *wait  // nil if nothing is left to wait for
	show    func() shown
}

// shown is what a command prints about one name.
type shown struct {
	message proto.Message
	table   table
	text    string // replaces the table, if set
}

// wait is what a command waits for.
type wait struct {
	what string // such as "create web"
	next string // the advice if the wait ends early
	// get asks the cluster for the present state. It may wait for a change, for at most patience.
	get  func(patience time.Duration) error
	done func() (state string, done bool, err error) // judges what get has received
	// more is shown on a terminal if nothing else is waited for. close ends it. Both may
	// be nil.
	more  func() string
	close func()

	state string // as last seen
	said  word
	ended bool
	err   error
}

// waitFor is the wait for something that the cluster can show.
type waitFor[T any] struct {
	wait
	last T // as last seen; the zero value once it is gone
}

// newWait returns a wait that calls get and then done. For something that is gone, get
// returns the zero value or that it was not found.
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

// changeAll asks for a change of each name. If a change needs preparation, such as an
// upload, prepare does it before.
func (s *session) changeAll(names []string, prepare func(name string) error, ask func(requestID, name string) (*changed, error)) error {
	var accepted []*changed
	refused := s.each(names, func(name string) error {
		if prepare != nil {
			if err := prepare(name); err != nil {
				return err
			}
		}
		return s.change(func(id string) error {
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
	var results []shown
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
	return s.sumUp(names, len(names)-len(accepted), failed)
}

// sumUp explains the failures of several names. Some that failed are exit code 7; if all
// failed, the code is that of the first. Failures that were explained before are only
// counted.
func (s *session) sumUp(names []string, explained int, failed map[string]error) error {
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

// showAll prints what a command has done: the results of several names are one table.
func (s *session) showAll(results []shown) error {
	if s.g.Output != "table" && s.g.Output != "wide" {
		for i, r := range results {
			if s.g.Output == "yaml" && i > 0 {
				fmt.Fprintln(s.out, "---")
			}
			if err := s.show(s.g, r.message, func() table { return r.table }); err != nil {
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
	return all.print(s.out, s.g.Output == "wide")
}

// longestPause is the longest time between two updates of the progress.
const longestPause = 500 * time.Millisecond

// awaitAll waits until each change is done or has failed, and shows the progress. It
// continues while no server answers or the cluster has no leader.
func (s *session) awaitAll(all []*wait) {
	p := s.progress()
	defer p.done()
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
				s.look(w, max(0, longestPause-time.Since(round)))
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
		if w := waiting[0]; p.w != nil && len(all) == 1 && w.more != nil {
			more = w.more()
		}
		p.say("%s (%ds)%s", text, int(time.Since(start).Seconds()), more)
		for _, w := range waiting {
			if p.w == nil && w.said.due(w.state, time.Now()) {
				fmt.Fprintf(s.err, "%s: %s\n", w.what, w.state)
			}
		}
		select {
		case <-time.After(pause - time.Since(round)):
			continue
		case <-s.ctx.Done():
		}
		for _, w := range waiting {
			w.ended, w.err = true, s.unfinished(w)
		}
		return
	}
}

// look asks for the state of a change once.
func (s *session) look(w *wait, patience time.Duration) {
	if w.state == "" {
		w.state = "no answer yet"
	}
	switch err := w.get(patience); {
	case err == nil:
		w.state, w.ended, w.err = w.done()
		w.ended = w.ended || w.err != nil
	case s.late(err):
	case connect.CodeOf(err) == connect.CodeUnavailable:
		w.state = failure.AsFailure(err).What
	default:
		w.ended, w.err = true, err
	}
}

// unfinished is the failure of a wait that was ended by its time limit or by its user.
func (s *session) unfinished(w *wait) error {
	f := &failure.Failure{Code: failure.ExitTimeout,
		What: fmt.Sprintf("%s: not done within %s; the cluster continues", w.what, s.patience),
		Why:  "last seen: " + w.state, Next: w.next}
	if s.parent.Err() != nil {
		f.Code, f.What = failure.ExitInterrupted, w.what+": interrupted; the cluster continues"
	}
	return f
}

// await waits for one change, and returns what it has changed.
func await[T any](s *session, w *waitFor[T]) (T, error) {
	s.awaitAll([]*wait{&w.wait})
	return w.last, w.err
}
