package sim

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestSavedBootIsNotUsedWithAnotherCommandLine(t *testing.T) {
	s := newStory(t, Config{})
	s.UploadImage()
	s.mustDo(Create, "a", WarmVM())
	_, host := s.awaitRunning("a")
	s.waitUntil("the boot is saved", time.Minute, func() bool { return host.HasSavedBoot("a") })
	spec := WarmVM()
	spec.GetImage().Cmdline = "quiet"
	s.mustDo(Update, "a", spec)
	s.mustDo(Restart, "a", nil)
	s.Pass(time.Minute)
	if s.awaitRunning("a"); s.leaderView().VM("a").Status.Warm {
		t.Error("the VM resumed from the boot with the old command line")
	}
}

func TestDeleteBeforeRestoreCountsUntilTheHostRejoins(t *testing.T) {
	for _, c := range []struct{ deleted, rejoined, alarm bool }{{true, false, false}, {true, true, true}, {false, false, true}} {
		w := New(Config{Seed: 1})
		j, m, disk := &w.judges.disks, w.machines[0], &simDisk{uid: "1-5/data", name: "data", data: 7}
		dir := &vmDir{uid: "1-5", disks: map[string]*simDisk{"data": disk}}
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
		w := New(Config{Seed: 1})
		n := &newest{vms: map[string]*logv1.VM{}, volumes: map[string]*logv1.ClusterVolume{"v": {Uid: "1-5"}}}
		for name, holds := range map[string][]bool{"a": c.a, "b": c.b} {
			n.vms[name] = &logv1.VM{Name: name}
			for _, readOnly := range holds {
				n.vms[name].Volumes = append(n.vms[name].Volumes, &logv1.VolumeHold{Volume: "v", Uid: "1-5", ReadOnly: readOnly})
			}
		}
		if w.judges.volumes.checkHolds(w, n); (w.failure != nil) != c.alarm {
			t.Errorf("%+v: the failure is %v", c, w.failure)
		}
		w.Close()
	}
}

// No seed lasts an hour, so only this story shows the checker of artifacts a collection.
func TestUnusedFileIsCollectedAfterAnHour(t *testing.T) {
	s := newStory(t, Config{Servers: 1})
	s.UploadImage()
	s.mustDo(Announce, fileName(1), nil)
	s.mustDo(Create, "a", ImageVM())
	exists := func(i int) bool { return s.leaderView().Artifact(fileOf(fileName(i)).Digest) != nil }
	if s.Pass(50 * time.Minute); !exists(1) {
		t.Error("the unused file is gone after 50 minutes")
	}
	if s.Pass(25 * time.Minute); exists(1) || !exists(0) {
		t.Errorf("after 75 minutes, the unused file exists: %t; the used file: %t", exists(1), exists(0))
	}
}
