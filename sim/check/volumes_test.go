package check

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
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
		ck, n := newVolumesChecker(), &newest.State{ChangedVMs: []newest.VMChange{{Name: "a", Old: vm, New: vm}}}
		if c.gone {
			n.ChangedVMs[0].New = nil
		}
		ck.recordDeletions(nil, n, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: c.deleted, Volumes: true}}})
		if ck.deleted["1-5.0"] != c.wanted {
			t.Errorf("%+v: the volume may be removed: %t", c, !c.wanted)
		}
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
		if w.volumes.checkHolds(w, n); (w.Failure != nil) != c.alarm {
			t.Errorf("%+v: the failure is %v", c, w.Failure)
		}
		w.Close()
	}
}
