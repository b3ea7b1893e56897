package check

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

func TestDeleteBeforeRestoreCountsUntilTheHostRejoins(t *testing.T) {
	for _, c := range []struct{ deleted, rejoined, alarm bool }{{true, false, false}, {true, true, true}, {false, false, true}} {
		w := newEnv(t)
		ck, m, disk := &w.disks, w.Machines[0], &world.VMDisk{UID: "1-5/data", Name: "data", Data: 7}
		dir := &world.Dir{UID: "1-5"}
		dir.Disks = map[string]*world.VMDisk{"data": disk}
		ck.recordWrites(m, dir)
		ck.deleted[dir.UID] = c.deleted
		if w.Generation, m.Generation = 2, 1; c.rejoined {
			m.Generation = 2
		}
		ck.onRestore(&logv1.VM{Uid: dir.UID, Disks: []*logv1.VMDisk{{Uid: disk.UID}}})
		if ck.onDiskRemoval(w, m, dir, disk); (w.Failure != nil) != c.alarm {
			t.Errorf("%+v: the failure is %v", c, w.Failure)
		}
		w.Close()
	}
}
