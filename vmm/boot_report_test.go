package vmm

import (
	"testing"

	"github.com/blixard/blixard/proto/vocab"
)

func TestContainerIsBootingUntilItsAgentResponds(t *testing.T) {
	r := adoptedRig(t)
	r.report.AwaitsAgent = true
	r.wantActions()
	r.wantStatus(running, vocab.Booting, "booting")

	r.report.AwaitsAgent = false
	r.wantActions()
	r.wantStatus(running, vocab.Running, "")
}
