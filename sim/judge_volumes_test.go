package sim

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
		vm := &logv1.VM{Uid: "1-5", Spec: &logv1.VMSpec{DeleteAfterEnd: c.temporary}, Volumes: []*logv1.VolumeHold{{Uid: "1-5.0", ReadOnly: c.reads}}}
		j, n := newJudgeVolumes(), &newest{changed: []vmChange{{"a", vm, vm}}}
		if c.gone {
			n.changed[0].is = nil
		}
		j.recordDeletions(n, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: c.deleted, Volumes: true}}})
		if j.deleted["1-5.0"] != c.wanted {
			t.Errorf("%+v: the volume may be removed: %t", c, !c.wanted)
		}
	}
}
