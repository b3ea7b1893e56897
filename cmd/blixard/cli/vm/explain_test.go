package vm

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestExplainDoesNotRecommendItself(t *testing.T) {
	vm := &blixardv1.VM{Name: "web", Status: &blixardv1.VMStatus{
		Phase:   blixardv1.VMPhase_VM_PHASE_PENDING,
		Reason:  string(vocab.NoHostFits),
		Message: text.Sentence(text.NoSuitableHost.With("web")),
	}}
	const want = "NoHostFits: no host can run it now"
	if got := explainNotes(vm); len(got) != 1 || !strings.HasSuffix(got[0], want) {
		t.Errorf("got %q, want %q at the end", got, want)
	}
}
