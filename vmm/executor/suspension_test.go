package executor

import (
	"errors"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/testtier"
)

// The lengths of two leases. The second one gives the shim its longest margin, because the tests run on busy machines.
const (
	bootLeaseMs   = 600_000
	endingLeaseMs = 16_000
)

// startLeased starts a VM with a lease that outlasts its boot, or skips the test on a host that can't freeze.
func (b *bench) startLeased(i shim.Instance, a *logv1.Assignment) {
	b.t.Helper()
	facts := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory }).Facts
	if !facts.Freezes {
		b.t.Skip(facts.FreezesWhy)
	}

	a.Lease = logv1.LeaseClass_LEASE_CLASS_SHORT
	a.LeaseMs = bootLeaseMs
	b.extendLease(bootLeaseMs, 10*time.Minute)
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
}

// shortenLease moves an instance to a lease that ends in a few seconds.
func (b *bench) shortenLease(i shim.Instance, a *logv1.Assignment) {
	b.t.Helper()
	a.LeaseMs = endingLeaseMs
	b.extendLease(endingLeaseMs, 6*time.Second)
	b.must(vmm.Rebind, i, a)
}

func (b *bench) awaitSuspended(i shim.Instance) vmm.Report {
	b.t.Helper()
	return b.awaitReport("suspension", i, func(r vmm.Report) bool { return r.Suspension.Since != 0 })
}

// continueSuspended extends the lease of shortenLease, and waits for the thaw.
func (b *bench) continueSuspended(i shim.Instance) vmm.Report {
	b.t.Helper()
	b.extendLease(endingLeaseMs, 10*time.Minute)
	return b.awaitReport("thaw", i, func(r vmm.Report) bool { return r.Suspension.Count == 1 })
}

// A guest is suspended, is adopted by another daemon while it is frozen, and continues.
func testSuspension(t *testing.T, r rig) {
	i := newInstance("c-suspend", 1)
	a := r.vm(i.UID, "")
	r.startLeased(i, a)
	r.awaitConsole(i.UID, "tick 1 ")
	r.shortenLease(i, a)
	r.awaitSuspended(i)

	r.reopenHost()
	inventory := r.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory })
	if adopted := inventory.Reports[0]; !adopted.Ready || adopted.Suspension.Since == 0 {
		t.Errorf("the inventory has %+v", adopted)
	}

	// With a hypervisor, the new monitor gives up several connections meanwhile. A process has no socket.
	frozenFor := 10 * time.Second
	if r.socket == "" {
		frozenFor = time.Second
	}
	ticks := r.lastTick(i.UID)
	time.Sleep(frozenFor)
	if now := r.lastTick(i.UID); now != ticks {
		t.Errorf("the suspended guest has counted from %d to %d", ticks, now)
	}

	if got := r.continueSuspended(i); !got.Ready || got.Suspension.Since != 0 {
		t.Errorf("after the thaw: %+v", got)
	}
	r.awaitTicks(i.UID, ticks+3)
	if r.kind.Answer(logv1.Capability_CAPABILITY_PAUSE) == hypervisor.Yes {
		r.must(vmm.Pause, i, a)
		r.must(vmm.Resume, i, a)
	}
	r.must(vmm.Stop, i, a)
	r.awaitExit(i, vocab.Exited)
}

func TestSuspendedVMAnswersNothingButKill(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	a := scriptVM(i.UID, "exec sleep 600")
	b.startLeased(i, a)

	// The report must not wait for the VM's queue.
	b.shortenLease(i, a)
	unblock := make(chan struct{})
	b.h.findVM(i.UID).q.push(func() { <-unblock })
	b.awaitSuspended(i)
	close(unblock)

	check := &blixardv1.Health{Timeout: durationpb.New(time.Minute)}
	if done, _ := b.doAction(vmm.Action{Verb: vmm.Probe, Instance: i, Health: check}); !done.Unknown {
		t.Errorf("the probe has the result %+v", done)
	}
	if err := b.h.awaitThaw(t.Context(), i.UID); !errors.Is(err, ErrNotRunning) {
		t.Errorf("a request of a user: %v", err)
	}
	if err := b.doVerb(vmm.Remove, i, nil); err == nil {
		t.Error("the files of a suspended VM were removed")
	}

	b.must(vmm.Kill, i, nil)
	b.awaitExit(i, vocab.Lapsed)
	b.must(vmm.Remove, i, nil)
}

func TestSuspensionOfStoppedShimIsAdopted(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	a := scriptVM(i.UID, "exec sleep 600")
	b.startLeased(i, a)
	b.shortenLease(i, a)
	b.awaitSuspended(i)
	testtier.StopProcess(t, b.queryShim(i).Shim.PID)

	b.reopenHost()
	inventory := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory })
	if adopted := inventory.Reports[0]; !adopted.Ready || adopted.Suspension.Since == 0 {
		t.Errorf("the inventory has %+v", adopted)
	}
	b.must(vmm.Kill, i, nil)
}

func TestHostDeniesFreezingWhileInstanceLacksCgroup(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	if !b.h.freezes {
		t.Skip("the host can't freeze")
	}
	b.cfg.Cgroup = "none"
	b.reopenHost()
	i := newInstance("1-1", 1)
	b.must(vmm.Start, i, scriptVM(i.UID, "exec sleep 600"))

	b.cfg.Cgroup = ""
	b.reopenHost()
	if b.awaitObserved("facts", func(o vmm.Observed) bool { return o.Facts != nil }).Facts.Freezes {
		t.Error("the host claims to freeze an instance without a cgroup")
	}

	b.must(vmm.Kill, i, nil)
	b.awaitObserved("the freezer", func(o vmm.Observed) bool { return o.Facts.GetFreezes() })
}

func TestStopOfSuspendedGuestFollowsThaw(t *testing.T) {
	t.Parallel()
	r := cloudRig(t)
	i := newInstance("1-1", 1)
	a := r.vm(i.UID, "")
	r.startLeased(i, a)
	r.awaitConsole(i.UID, "tick 1 ")
	r.shortenLease(i, a)
	r.awaitSuspended(i)

	r.must(vmm.Stop, i, a)
	r.continueSuspended(i)
	r.awaitExit(i, vocab.Exited)
}

func TestKillByTimerIsRecognizedAfterExtension(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	a := scriptVM(i.UID, "exec sleep 600")
	b.startLeased(i, a)
	b.shortenLease(i, a)
	testtier.StopProcess(t, b.queryShim(i).Shim.PID)

	// The executor handles the exit only after the extension.
	v := b.h.findVM(i.UID)
	v.q.push(func() {
		<-v.exited.Done()
		b.extendLease(endingLeaseMs, time.Minute)
		for page, _ := readPage(v.rec.Lease.Page); page.LapsedAt == 0; page, _ = readPage(v.rec.Lease.Page) {
			time.Sleep(time.Millisecond)
		}
	})
	b.awaitExit(i, vocab.Lapsed)
}

func TestSurvivedLapseExplainsNoLaterKill(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	a := scriptVM(i.UID, "exec sleep 600")
	b.startLeased(i, a)
	b.shortenLease(i, a)
	b.awaitSuspended(i)
	time.Sleep(time.Duration(shim.FreezeMargin(endingLeaseMs * nanosPerMs)))
	b.continueSuspended(i)

	b.check(unix.Kill(b.queryShim(i).Shim.PID, unix.SIGKILL))
	if exit := b.awaitDown(i).Exit; exit != nil {
		t.Errorf("the exit is %+v", exit)
	}
}

func TestMachineProbeReachesOpenAndClosedPorts(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	open, err := net.Listen("tcp", "127.0.0.1:0")
	b.check(err)
	defer open.Close()
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	b.check(err)
	closed.Close()

	b.sendAction(vmm.Action{Verb: vmm.ProbeMachines, MachineProbes: []*logv1.MachineProbe{
		{NodeId: 2, Address: open.Addr().String()},
		{NodeId: 3, Address: closed.Addr().String()},
	}})
	for _, id := range []uint64{2, 3} {
		b.awaitObserved("answer", func(o vmm.Observed) bool { return slices.Contains(o.Reachable, id) })
	}
	if b.h.isAnswered("not an address") {
		t.Error("an invalid address has answered")
	}
}
