package check

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

func TestVolumeMayGoOnlyWithItsOwnDeletedVM(t *testing.T) {
	for _, c := range []struct {
		deleted                        string // the VM of an accepted delete with --volumes
		temporary, gone, reads, wanted bool
	}{
		{deleted: "a", gone: true, wanted: true},
		{deleted: "a", gone: true, reads: true},
		{deleted: "a"},
		{deleted: "b", gone: true},
		{temporary: true, gone: true, wanted: true},
		{temporary: true},
	} {
		vm := &logv1.VM{Uid: "1-5", Spec: &blixardv1.VMSpec{DeleteAfterEnd: c.temporary}, Volumes: []*logv1.VolumeHold{{Uid: "1-5.0", ReadOnly: c.reads}}}
		w := newEnv(t)
		ck := &w.volumes
		n := &newest.State{ChangedVMs: []newest.VMChange{{Name: "a", Old: vm, New: vm}}}
		if c.gone {
			n.ChangedVMs[0].New = nil
		}
		ck.recordDeletions(w, n, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: c.deleted, Volumes: true}}})
		if ck.deleted["1-5.0"] != c.wanted {
			t.Errorf("%+v: the volume may be removed: %t", c, !c.wanted)
		}
		w.Close()
	}
}

func TestOnlyReadersShareAVolumeBetweenVMs(t *testing.T) {
	for _, c := range []struct {
		a, b  []bool // ReadOnly of each hold
		alarm bool
	}{
		{[]bool{false, true}, nil, false},
		{[]bool{true}, []bool{true}, false},
		{[]bool{true}, []bool{false}, true},
		{[]bool{false, true}, []bool{true}, true},
		{[]bool{false}, []bool{false}, true},
	} {
		w := newEnv(t)
		n := &newest.State{VMs: map[string]*logv1.VM{}, Volumes: map[string]*logv1.ClusterVolume{"v": {Uid: "1-5"}}}
		for name, holds := range map[string][]bool{"a": c.a, "b": c.b} {
			n.VMs[name] = &logv1.VM{Name: name}
			for _, readOnly := range holds {
				n.VMs[name].Volumes = append(n.VMs[name].Volumes, &logv1.VolumeHold{Volume: "v", Uid: "1-5", ReadOnly: readOnly})
			}
		}
		w.volumes.checkHolds(w, n, n.VMs["a"])
		if (w.Failure != nil) != c.alarm {
			t.Errorf("%+v: the failure is %v", c, w.Failure)
		}
		w.Close()
	}
}

func TestHostDeletesWrittenDiskOnlyWithAReason(t *testing.T) {
	const uid = "1-5.disk-data"
	for _, c := range []struct {
		name      string
		prepare   func(*volumesChecker)
		isAllowed bool
	}{
		{"no reason", func(*volumesChecker) {}, false},
		{"given up, and so orphaned", func(ck *volumesChecker) { ck.gaveUp[uid] = true }, false},
		{"itself the newest copy", func(ck *volumesChecker) { ck.completeCopyID[uid] = 7 }, false},
		{"a later move is complete", func(ck *volumesChecker) { ck.completeCopyID[uid] = 8 }, true},
		{"deleted by its user", func(ck *volumesChecker) { ck.deleted[uid] = true }, true},
		{"its successor has run", func(ck *volumesChecker) { ck.superseded[uid] = true }, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newEnv(t)
			defer w.Close()
			c.prepare(&w.volumes)

			w.volumes.onRemoval(w, w.Machines[0], &world.Volume{UID: uid, Owner: "1-5", Disk: "data", CopyID: 7, Data: 42})
			if (w.Failure == nil) != c.isAllowed {
				t.Errorf("the failure is %v", w.Failure)
			}
		})
	}
}
