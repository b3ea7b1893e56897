package executor

import (
	"testing"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/testtier"
)

// A guest that is stopped while it boots misses the first press, but still powers off.
func TestStopRepeatsButtonDuringBoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	r := qemuRig(t)
	i := newInstance("1-1", 1)
	a := r.vm("1-1", "")
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.must(vmm.Stop, i, a)
	if e := r.awaitExit(i, vocab.Exited); e.Code != 0 {
		t.Error(e)
	}
}
