package session

import (
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// GoneReason explains the failure of a wait whose resource no longer exists.
const GoneReason = "the resource was deleted during the wait"

// Wait describes how to poll a resource of type T until a change is complete.
type Wait[T any] struct {
	poller
	last T // as last seen; the zero value once the resource is gone
}

// poller is the part of a Wait that doesn't depend on the type of the resource.
type poller struct {
	what string // such as "create web"
	next string // the advice if the wait ends early
	// get fetches the current state, and may block until the state changes, for at most maxWait.
	get  func(maxWait time.Duration) error
	done func() (state string, done bool, err error) // evaluates the result of get
	// detail returns extra progress text, shown on a terminal if this is the only wait. close releases
	// its resources. Both may be nil.
	detail func() string
	close  func()

	state    string // as last seen
	throttle output.Throttle
	ended    bool
	err      error
}

// NewWait returns a wait that calls get and then done. For a deleted resource, get returns the zero
// value or a NotFound error.
func NewWait[T any](what, next string, get func() (T, error), done func(T) (state string, ended bool, err error)) *Wait[T] {
	w := &Wait[T]{poller: poller{what: what, next: next}}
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

// Await waits alone, and returns the changed resource.
func (w *Wait[T]) Await(s *Session) (T, error) {
	s.awaitAll([]*poller{&w.poller})
	return w.last, w.err
}

// Change returns a change for ChangeAll that waits with w. The argument of show is false with --no-wait.
func (w *Wait[T]) Change(show func(complete bool) output.Result) *Change {
	return &Change{wait: &w.poller, show: func() output.Result { return show(w.ended) }}
}

// maxPollInterval is the longest time between two updates of the progress.
const maxPollInterval = 500 * time.Millisecond

// awaitAll waits until each change is done or has failed, and shows the progress. The wait continues
// while no server answers or the cluster has no leader.
func (s *Session) awaitAll(all []*poller) {
	p := s.NewProgress()
	defer p.Clear()
	defer func() {
		for _, w := range all {
			if w.close != nil {
				w.close()
			}
		}
	}()
	start := time.Now()
	for interval := 20 * time.Millisecond; ; interval = min(interval*3/2, maxPollInterval) {
		round := time.Now()
		var waiting []*poller
		var states []string
		for _, w := range all {
			if !w.ended {
				s.pollChange(w, max(0, maxPollInterval-time.Since(round)))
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
		detail := ""
		if w := waiting[0]; p.IsVisible() && len(all) == 1 && w.detail != nil {
			detail = w.detail()
		}
		p.Set("%s (%ds)%s", text, int(time.Since(start).Seconds()), detail)
		for _, w := range waiting {
			if !p.IsVisible() && w.throttle.ShouldPrint(w.state, time.Now()) {
				fmt.Fprintf(s.Err, "%s: %s\n", w.what, w.state)
			}
		}
		select {
		case <-time.After(interval - time.Since(round)):
			continue
		case <-s.ctx.Done():
		}
		for _, w := range waiting {
			w.err = s.unfinishedError(w)
			w.ended = true
		}
		return
	}
}

// pollChange fetches the state of a change once, and updates w.
func (s *Session) pollChange(w *poller, maxWait time.Duration) {
	if w.state == "" {
		w.state = "no answer yet"
	}
	switch err := w.get(maxWait); {
	case err == nil:
		w.state, w.ended, w.err = w.done()
		w.ended = w.ended || w.err != nil
	case s.IsTimeUp(err):
	case connect.CodeOf(err) == connect.CodeUnavailable:
		w.state = failure.AsFailure(err).What
	default:
		w.ended = true
		w.err = err
	}
}

// unfinishedError returns the error for a wait that timed out or was interrupted.
func (s *Session) unfinishedError(w *poller) error {
	f := &failure.Failure{Code: failure.ExitTimeout,
		What: fmt.Sprintf("%s: not done within %s; the cluster continues", w.what, s.timeLimit),
		Why:  "last seen: " + w.state, Next: w.next}
	if s.parent.Err() != nil {
		f.Code = failure.ExitInterrupted
		f.What = w.what + ": interrupted; the cluster continues"
	}
	return f
}
