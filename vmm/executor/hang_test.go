package executor

import (
	"errors"
	"testing"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// blockQueue makes the queue of a VM hang, as a write to a hung disk does. It returns the VM, and the end of the hang.
func (b *bench) blockQueue(uid string) (blocked *vm, release func()) {
	released := make(chan struct{})
	b.h.withVM(uid, func(v *vm) bool {
		blocked = v
		return v.q.push(func() {
			select {
			case <-released:
			case <-b.h.ctx.Done():
			}
		})
	})
	return blocked, func() { close(released) }
}

func TestAbandonKillsVMWhoseQueueHangs(t *testing.T) {
	b := newBench(t)
	i := shim.Instance{UID: "1-1", Generation: 1, Index: 7, Attempt: 1}
	b.must(vmm.Start, i, scriptVM("1-1", "exec sleep 300"))
	b.awaitReady(i)

	_, release := b.blockQueue(i.UID)
	b.must(vmm.Abandon, i, nil)
	release()
	b.awaitDown(i)
}

func TestAbandonVoidsOnlyEarlierStarts(t *testing.T) {
	b := newBench(t)
	i := shim.Instance{UID: "1-1", Generation: 1, Index: 7, Attempt: 1}
	v, release := b.blockQueue(i.UID)
	earlier := vmm.Action{ID: 0, Verb: vmm.Start, Instance: i, Assignment: scriptVM("1-1", "exec sleep 300")}
	result := make(chan error, 1)
	v.q.push(func() { result <- v.startInstance(t.Context(), earlier) })

	b.must(vmm.Abandon, i, nil)
	release()
	if err := <-result; !errors.Is(err, errAbandoned) || !shimclient.Dead(v.paths.Run) {
		t.Fatalf("the earlier start has ended with %v", err)
	}

	i.Attempt++
	b.must(vmm.Start, i, earlier.Assignment)
	b.awaitReady(i)
	b.must(vmm.Kill, i, nil)
}
