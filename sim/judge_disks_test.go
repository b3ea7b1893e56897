package sim

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestDeleteBeforeRestoreCountsUntilTheHostRejoins(t *testing.T) {
	for _, c := range []struct{ deleted, rejoined, alarm bool }{{true, false, false}, {true, true, true}, {false, false, true}} {
		w := newEnv(t)
		j, m, disk := &w.disks, w.machines[0], &simDisk{uid: "1-5/data", name: "data", data: 7}
		dir := &vmDir{uid: "1-5"}
		dir.disks = map[string]*simDisk{"data": disk}
		j.recordWrites(m, dir)
		j.deleted[dir.uid] = c.deleted
		if w.generation, m.generation = 2, 1; c.rejoined {
			m.generation = 2
		}
		j.onRestore(&logv1.VM{Uid: dir.uid, Disks: []*logv1.VMDisk{{Uid: disk.uid}}})
		if j.onDiskRemoval(w, m, dir, disk); (w.failure != nil) != c.alarm {
			t.Errorf("%+v: the failure is %v", c, w.failure)
		}
		w.Close()
	}
}
