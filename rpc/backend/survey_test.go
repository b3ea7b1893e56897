package backend

import (
	"testing"
	"time"

	"github.com/blixard/blixard/core/cluster"
)

func TestSurveyRestsAfterExpensiveRun(t *testing.T) {
	var s Survey
	state := cluster.New()
	first := state.ReadOnlyCopy()
	for s.Latest(t.Context(), first) == nil {
	}
	if s.start(first) != nil {
		t.Error("an unchanged state is surveyed again")
	}
	state.Apply(1, 1, nil)
	s.took = time.Minute
	s.restUntil = time.Now().Add(time.Hour)
	s.last.readAt = time.Now().Add(-time.Minute)
	if r := s.Latest(t.Context(), state.ReadOnlyCopy()); r.Age < time.Minute || s.done != nil {
		t.Errorf("during the rest, the result is %+v, and a survey runs: %v", r, s.done != nil)
	}
	s.took = 0
	s.restUntil = time.Now()
	for second := state.ReadOnlyCopy(); s.Latest(t.Context(), second).Age != 0; {
	}
}
