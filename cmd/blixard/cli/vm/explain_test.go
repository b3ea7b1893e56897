package vm

import (
	"testing"

	"github.com/blixard/blixard/core/text"
)

func TestExplainDoesNotRecommendItself(t *testing.T) {
	note := text.Sentence(text.NoSuitableHost.With("web"))
	const want = "no host can run it now"
	if got := withoutExplainAdvice(note, "web"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
