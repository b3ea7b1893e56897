package backend

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/rehearse"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	// surveyTimeout is the longest time that a caller waits for a new survey.
	surveyTimeout = 500 * time.Millisecond
	// surveyRest is the pause after a survey, in multiples of its duration. So surveys use at most 5% of one core.
	surveyRest = 19
)

// Survey keeps the newest result of rehearse.Survey, for the status and the forecasts. The cost of a survey grows
// with the cluster, so it runs in the background, and only after a caller has asked. The zero value is ready for use.
type Survey struct {
	mu        sync.Mutex
	last      *SurveyResult
	took      time.Duration
	restUntil time.Time
	done      chan struct{} // of the running survey, or nil
}

// SurveyResult is the summary of one state.
type SurveyResult struct {
	rehearse.Summary
	// Age is the time since the state was read, or 0 if the state has not changed.
	Age time.Duration

	meta   *logv1.Meta // each entry replaces this record
	readAt time.Time
}

// Latest returns the result for a frozen state if that takes little time. Otherwise it returns an earlier result, or nil.
func (s *Survey) Latest(ctx context.Context, view *cluster.State) *SurveyResult {
	if done := s.start(view); done != nil {
		select {
		case <-done:
		case <-ctx.Done():
		case <-time.After(surveyTimeout):
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last == nil {
		return nil
	}
	result := *s.last
	if result.meta != view.Meta() {
		result.Age = time.Since(result.readAt)
	}
	return &result
}

// Forecast returns why a VM would not start on another host if its own were lost now, or "".
type Forecast func(*logv1.VM) copies.Risk

// Forecast returns the forecast for the VMs of a frozen state, which 'vm get', the metrics and the alerts share. It calls
// Latest at most once. Until there is a result, it looks at each VM alone.
func (s *Survey) Forecast(ctx context.Context, view *cluster.State) Forecast {
	summary := sync.OnceValue(func() rehearse.Summary {
		if result := s.Latest(ctx, view); result != nil {
			return result.Summary
		}
		return rehearse.Summary{}
	})
	return func(vm *logv1.VM) copies.Risk { return rehearse.HostLossRisk(view, vm, summary) }
}

// start starts a survey if one is due. The result is not nil if the caller should wait for it.
func (s *Survey) start(view *cluster.State) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()

	rest := time.Until(s.restUntil)
	isOutdated := s.last == nil || s.last.meta != view.Meta()
	mayStart := s.done == nil && rest < surveyTimeout
	if isOutdated && mayStart {
		s.done = make(chan struct{})
		go s.run(view, rest)
	}

	// If the last survey took longer than a caller waits, this one probably will too.
	if s.took > surveyTimeout {
		return nil
	}
	return s.done
}

func (s *Survey) run(view *cluster.State, rest time.Duration) {
	result := &SurveyResult{meta: view.Meta(), readAt: time.Now()}
	time.Sleep(rest)

	start := time.Now()

	// The survey places VMs on forks. A bug there must not end each server that is asked for its metrics.
	bug := cluster.Catch("survey", func() { result.Summary = rehearse.Survey(view) })
	if bug != nil {
		slog.Error("a bug in Blixard has prevented the forecast of lost hosts", "cause", bug.Cause)
		result = nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.last = result
	s.took = time.Since(start)
	s.restUntil = time.Now().Add(surveyRest * s.took)
	close(s.done)
	s.done = nil
}
