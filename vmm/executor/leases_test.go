package executor

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestRestartedHostReportsLeasePages(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.extendLease(20_000, 30*time.Second)
	b.extendLease(60_000, 40*time.Second)
	b.awaitPages(2)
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
	testtier.StopProcess(t, pid)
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
	testtier.SkipWithoutNamespaces(t)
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
	testtier.StopProcess(t, pid)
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

// awaitPages waits until the host has a number of lease pages.
func (b *bench) awaitPages(count int) {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(time.Millisecond) {
		files, _ := filepath.Glob(filepath.Join(b.h.paths.leasesDir(), "*.lease"))
		if len(files) == count {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("the pages are %v, want %d", files, count)
		}
	}
}

func TestExtendPassesWorkThatWaitsForTheDisk(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.h.hostQueue.push(func() { <-t.Context().Done() })
	b.extendLease(20_000, 30*time.Second)
	b.awaitPages(1)
}

func TestRestartedHostExtendsLeasesBeforeItTestsHypervisors(t *testing.T) {
	t.Parallel()
	const qemu = blixardv1.Hypervisor_HYPERVISOR_QEMU
	program := writeScript(t, `while [ -e "$0.slow" ]; do sleep 0.1; done; echo QEMU 9.0`)
	b := newBench(t, onlyHypervisor(qemu), func(c *Config) { c.Programs = map[blixardv1.Hypervisor]string{qemu: program} })
	instance := newInstance("1-1", 1)
	b.must(vmm.Start, instance, scriptVM("1-1", `exec sleep 600`))
	b.awaitReady(instance)
	b.h.Close()

	if err := os.WriteFile(program+".slow", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	b.openHost()
	inventory := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory })
	if inventory.Facts != nil {
		t.Fatalf("the inventory has waited for the facts, or has incomplete ones: %v", inventory.Facts)
	}
	b.extendLease(20_000, 30*time.Second)
	b.awaitPages(len(inventory.Pages) + 1)

	if err := os.Remove(program + ".slow"); err != nil {
		t.Fatal(err)
	}
	b.awaitObserved("both hypervisors", func(o vmm.Observed) bool { return len(o.Facts.GetHypervisors()) == 2 })
}
