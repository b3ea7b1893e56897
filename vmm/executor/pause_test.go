package executor

import (
	"context"
	"errors"
	"testing"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

func TestPauseSucceedsIfInstanceEndsWhileMigrationIsCanceled(t *testing.T) {
	b := newBench(t)
	instance := shim.Instance{UID: "1-1", Generation: 1, Index: 7, Attempt: 1}
	b.must(vmm.Start, instance, scriptVM("1-1", "exec sleep 300"))
	b.awaitReady(instance)

	v := b.h.findVM(instance.UID)
	send := &outgoingMigration{migration: 9, instance: instance, done: make(chan struct{})}
	send.cancel = func() {
		send.err = errors.Join(context.Canceled, shimclient.Sweep(v.paths.Run))
		v.awaitDead(t.Context(), nil)
		close(send.done)
	}
	v.q.push(func() { v.sending = send })

	b.must(vmm.Pause, instance, nil)
	b.awaitDown(instance)
}
