package executor

import (
	"os"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

// An action that succeeds, or a report of an end, lets the cluster start the VM on another host.
func TestInstanceWithoutRunDirectoryIsNotTakenForEnded(t *testing.T) {
	t.Parallel()
	daemons := map[string]func(*bench){
		"the same daemon": func(*bench) {},
		"the next daemon": (*bench).reopenHost,
	}
	verbs := map[string]vmm.Verb{"offline move": vmm.Send, "kill": vmm.Kill, "abandon": vmm.Abandon, "removal": vmm.Remove, "pause": vmm.Pause}

	for daemon, continueWith := range daemons {
		for name, verb := range verbs {
			t.Run(name+" by "+daemon, func(t *testing.T) {
				t.Parallel()
				b := newBench(t)
				instance := newInstance("1-1", 1)
				b.must(vmm.Start, instance, scriptVM("1-1", "exec sleep 300"))
				b.awaitReady(instance)
				shim := b.queryShim(instance).Shim
				t.Cleanup(func() { _ = vmdir.KillProcess(shim) }) // the action may have ended it

				b.check(os.RemoveAll(b.h.paths.runOf(instance.UID)))
				continueWith(b)

				// The action names no volume, because the hypervisor does not lock one that has copies.
				move := &logv1.MigrationTask{Id: 20, Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, Offline: true, Send: true}
				err := b.doVerb(verb, instance, &logv1.Assignment{Uid: instance.UID, Migration: move})
				if storage.CheckDirUnlocked(vfs.OS, b.h.paths.stateOf(instance.UID)) == nil {
					return
				}

				if err == nil && verb != vmm.Pause {
					t.Error("the action has succeeded, and the instance still runs")
				}
				if b.lastReport(instance.UID).Liveness != vmm.Alive {
					t.Error("the instance runs, and is not reported as alive")
				}

				b.check(vmdir.KillProcess(shim))
				b.awaitDown(instance)
			})
		}
	}
}

// lastReport returns the newest report that the host has sent about a VM.
func (b *bench) lastReport(uid string) vmm.Report {
	tracker := &b.h.findVM(uid).suspension
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	return tracker.reported
}
