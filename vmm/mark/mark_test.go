package mark

import (
	"slices"
	"testing"
)

func TestObserverGetsReachedMarks(t *testing.T) {
	var got []string
	Reach("before the observer")

	Observe(func(name string) { got = append(got, name) })
	Reach("plain")
	ReachIf(false, "false condition")
	ReachIf(true, "true condition")
	Reach("plain")

	Observe(nil)
	ReachIf(true, "after the observer")

	if want := []string{"plain", "true condition", "plain"}; !slices.Equal(got, want) {
		t.Errorf("the observer got %q, want %q", got, want)
	}
}
