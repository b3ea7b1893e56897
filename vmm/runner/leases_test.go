package runner

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

func TestRestartedHostReportsLeasePages(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.extendLease(20_000, 30*time.Second)
	b.extendLease(60_000, 40*time.Second)
	for end := time.Now().Add(waitTimeout); ; time.Sleep(time.Millisecond) {
		if files, _ := filepath.Glob(filepath.Join(b.h.paths.leasesDir(), "*.lease")); len(files) == 2 {
			break
		} else if time.Now().After(end) {
			t.Fatalf("pages: %v", files)
		}
	}
	b.h.Close()
	junk := filepath.Join(b.h.paths.leasesDir(), "junk.lease")
	if err := os.WriteFile(junk, []byte("no page"), 0o600); err != nil {
		t.Fatal(err)
	}
	b.openHost()
	o := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory })
	found := map[uint64]shim.Page{}
	for _, p := range o.Pages {
		found[p.Lease/1e6] = p
	}
	if len(o.Pages) != 2 || found[20_000].Host != b.hostEpoch() || found[60_000].Deadline <= found[20_000].Deadline {
		t.Errorf("found %+v", o.Pages)
	}
}

func TestRestartedHostReportsUnansweredRebind(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	a := scriptVM("1-1", `exec sleep 600`)
	a.Lease = logv1.LeaseClass_LEASE_CLASS_LONG
	a.LeaseMs = 300_000
	b.extendLease(300_000, 5*time.Minute)
	b.extendLease(600_000, 5*time.Minute)
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	pid := b.queryShim(i).Shim.PID
	freezeProcess(t, pid)
	a.LeaseMs = 600_000
	if err := b.doVerb(vmm.Rebind, i, a); err == nil {
		t.Error("a stopped shim has responded")
	}
	b.reopenHost()
	b.awaitReport("the pending lease", i, func(r vmm.Report) bool { return r.LeaseMs == 300_000 && r.PendingLeaseMs == 600_000 })
	if err := unix.Kill(pid, unix.SIGCONT); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(waitTimeout); b.doVerb(vmm.Rebind, i, a) != nil && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond) // the shim refuses while it executes the first Rebind
	}
	b.awaitReport("the confirmed lease", i, func(r vmm.Report) bool { return r.LeaseMs == 600_000 && r.PendingLeaseMs == 0 })
	b.must(vmm.Kill, i, nil)
}

func TestUnansweredRebindToLooserClassKeepsLongerLease(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	a := scriptVM("1-1", `exec sleep 600`)
	a.Lease = logv1.LeaseClass_LEASE_CLASS_SHORT
	a.LeaseMs = 600_000
	b.extendLease(300_000, 5*time.Minute)
	b.extendLease(600_000, 5*time.Minute)
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	pid := b.queryShim(i).Shim.PID
	freezeProcess(t, pid)
	a.Lease = logv1.LeaseClass_LEASE_CLASS_LONG
	a.LeaseMs = 300_000
	if err := b.doVerb(vmm.Rebind, i, a); err == nil {
		t.Error("a stopped shim has responded")
	}
	b.reopenHost()
	b.awaitReport("the looser class and the longer lease", i, func(r vmm.Report) bool {
		return r.Lease == logv1.LeaseClass_LEASE_CLASS_LONG && max(r.LeaseMs, r.PendingLeaseMs) == 600_000
	})
	if err := unix.Kill(pid, unix.SIGCONT); err != nil {
		t.Fatal(err)
	}
	b.must(vmm.Kill, i, nil)
}

func TestDeletedLeasePageCanBeCreatedAgain(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.extendLease(300_000, -time.Second)
	b.sendAction(vmm.Action{Verb: vmm.Extend, Host: b.hostEpoch(), Unused: []uint32{300_000}})
	b.extendLease(300_000, 5*time.Minute)
	i := newInstance("1-1", 1)
	a := scriptVM("1-1", `exec sleep 600`)
	a.Lease = logv1.LeaseClass_LEASE_CLASS_LONG
	a.LeaseMs = 300_000
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	b.must(vmm.Kill, i, nil)
}
