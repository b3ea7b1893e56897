package executor

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/testtier"
)

// A VM keeps its cgroup across daemon restarts, and Remove deletes it. A VM without a cgroup can
// still be adopted and killed.
func TestVMRunsInOwnCgroup(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	if b.h.cgroups == nil {
		t.Skip("this host has no cgroups for us: ", b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory }).Facts.Isolation.BoundsWhy)
	}
	in := func(uid string) string {
		t.Helper()
		st := shimState(t, b.h.paths.runOf(uid))
		text, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(st.VM.PID), "cgroup"))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	a := scriptVM("1-5", "sleep 100 & setsid sleep 100 & echo up; wait")
	i := newInstance("1-5", 1)
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	if text := in("1-5"); !strings.Contains(text, "/1.7.1\n") || !strings.Contains(text, "blixard.") {
		t.Errorf("it is in %s", text)
	}
	st := shimState(t, b.h.paths.runOf("1-5"))
	text, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(st.Shim.PID), "cgroup"))
	if !strings.Contains(string(text), "/shims\n") {
		t.Errorf("its shim is in %s", text)
	}
	b.cfg.Cgroup = "none"
	b.reopenHost()
	old := newInstance("1-6", 1)
	b.must(vmm.Start, old, scriptVM("1-6", "sleep 100 & wait"))
	b.awaitReady(old)
	if text := in("1-6"); strings.Contains(text, "/1.7.1\n") {
		t.Errorf("without cgroups it is in %s", text)
	}
	b.cfg.Cgroup = ""
	b.reopenHost()
	b.awaitReady(i)
	b.awaitReady(old)
	cgroup := st.Cgroup
	b.must(vmm.Kill, i, a)
	b.awaitExit(i, vocab.Killed)
	b.must(vmm.Kill, old, nil)
	b.awaitExit(old, vocab.Killed)
	if !shimclient.Dead(b.h.paths.runOf("1-5")) {
		t.Error("it is not dead")
	}
	second := newInstance("1-5", 2)
	b.must(vmm.Start, second, a)
	b.awaitReady(second)
	if text := in("1-5"); !strings.Contains(text, "/1.7.2\n") {
		t.Errorf("the second attempt is in %s", text)
	}
	b.must(vmm.Kill, second, nil)
	b.must(vmm.Remove, second, nil)
	b.must(vmm.Remove, old, nil)
	if _, err := os.Stat(filepath.Dir(cgroup)); err == nil {
		t.Errorf("%s is left", filepath.Dir(cgroup))
	}
	b.h.Close()
	if _, err := os.Stat(filepath.Dir(filepath.Dir(cgroup))); err == nil {
		t.Error("the daemon's cgroup is left")
	}
	b.h = nil
}

func TestNewRejectsInvalidCgroup(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.h.Close()
	b.h = nil
	b.cfg.Cgroup = t.TempDir()
	if h, err := New(b.cfg); err == nil {
		h.Close()
		t.Error("a folder that is no cgroup was taken")
	} else if !strings.Contains(err.Error(), "cgroup2") {
		t.Error(err)
	}
}

// shimState reads the shim's state file in a run directory.
func shimState(t *testing.T, run string) (st shim.State) {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(run, vmdir.StateFile))
	if err == nil {
		err = json.Unmarshal(b, &st)
	}
	if err != nil {
		t.Fatal(err)
	}
	return st
}

// A busy machine also slows a disk without a limit, so the test asks QEMU which disk has which limit.
func TestDiskLimitThrottlesReads(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	b := newGuestBench(t)
	a := b.imageVM("1-5", "blixard.tick=1s")
	i := newInstance("1-5", 1)
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{
		{Name: "free", SizeBytes: 6 << 20}, {Name: "bytes", SizeBytes: 6 << 20, Limit: &blixardv1.DiskLimit{BytesPerSecond: 2 << 20}},
	}
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	want := map[string]uint64{"d0": 0, "d1": 2 << 20}
	if got := b.diskRates(i.UID); !maps.Equal(got, want) {
		t.Errorf("QEMU has the limits %v, want %v", got, want)
	}
	begin := time.Now()
	if _, err := runInGuest(t.Context(), b.h, i.UID, "cat", "/dev/vdb"); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(begin); took < 2500*time.Millisecond {
		t.Errorf("6 MiB took %v with 2 MiB/s", took)
	}
	b.must(vmm.Kill, i, a)
}

// diskRates returns the bytes per second that a running QEMU allows for each drive, or 0 for no limit.
func (b *bench) diskRates(uid string) map[string]uint64 {
	b.t.Helper()
	running := make(chan driver.Monitor, 1)
	b.h.withVM(uid, func(v *vm) bool { return v.q.push(func() { running <- v.monitor }) })
	var drives []struct {
		Device   string
		Inserted struct{ BPS uint64 }
	}
	if err := (<-running).(*qemu.Monitor).Execute(b.t.Context(), "query-block", &drives); err != nil {
		b.t.Fatal(err)
	}
	rates := map[string]uint64{}
	for _, d := range drives {
		rates[d.Device] = d.Inserted.BPS
	}
	return rates
}
