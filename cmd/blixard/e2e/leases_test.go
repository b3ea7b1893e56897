package e2e

import (
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/testtier"
)

// leaseFault begins with all VMs and the floating address on the writer. All machines have power and a network again afterwards.
type leaseFault struct {
	name string
	run  func(*leaseCluster)
}

var leaseFaults = []leaseFault{
	{"planned-restart", (*leaseCluster).restartDaemon},
	{"daemon-crash", (*leaseCluster).crashDaemon},
	{"election", (*leaseCluster).loseOtherLeader},
	{"all-links-writer-last", func(c *leaseCluster) { c.cutAllLinks(c.third, c.mirror, c.writer) }},
	{"all-links-copy-last", func(c *leaseCluster) { c.cutAllLinks(c.writer, c.third, c.mirror) }},
	{"all-daemons", (*leaseCluster).killAllDaemons},
	{"host-cut-off", (*leaseCluster).cutOffWriter},
	{"power-follower", func(c *leaseCluster) { c.failOver(asFollower) }},
	{"power-leader", func(c *leaseCluster) { c.failOver(asLeader) }},
}

// TestDefaultLeasesThroughFaults is the first half of 'scripts/test-slow leases'. The faults share one cluster, because
// an emulated PostgreSQL needs minutes for its first start. The test prints times, and checks none of them.
func TestDefaultLeasesThroughFaults(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	faults := chooseLeaseFaults(t, os.Getenv("BLIXARD_FAULTS"))

	c := startLeaseCluster(t, databaseVM, webVM)
	for _, fault := range faults {
		c.gather()
		t.Logf("=== %s, with the VMs on %s and the copy on %s", fault.name, c.writer.Name, c.mirror.Name)
		start := time.Now()
		fault.run(c)

		c.awaitCalm()
		c.awaitAnswer(webVM)
		t.Logf("%s: all %d confirmed commits exist; load average %s; events:%s",
			fault.name, c.checkCommits(), loadAverage(), timeline(c.eventsSince(start), start))
	}
}

// chooseLeaseFaults returns the faults in a list of names, or all faults if the list is empty.
func chooseLeaseFaults(t *testing.T, names string) (faults []leaseFault) {
	if names == "" {
		return leaseFaults
	}
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(leaseFaults, func(f leaseFault) bool { return f.name == name })
		if i < 0 {
			t.Skipf("BLIXARD_FAULTS has %q, which is not in leaseFaults", name)
		}
		faults = append(faults, leaseFaults[i])
	}
	return faults
}

// restartDaemon stops the writer's daemon in good order, for longer than a lease.
func (c *leaseCluster) restartDaemon() {
	const absence = 6 * time.Second
	c.checkNothingIsSuspended(func() {
		c.writer.Stop()
		time.Sleep(absence)
		c.writer.Start().Await()
		c.AwaitReady()
	})
}

// loseOtherLeader cuts the power of a leader that has neither a VM nor a copy.
func (c *leaseCluster) loseOtherLeader() {
	const absence = 10 * time.Second
	c.electOneOf(c.third)
	c.awaitCalm()

	leader := c.third
	c.checkNothingIsSuspended(func() {
		c.cutPower(leader)
		time.Sleep(absence)
		c.powerOn(leader)
		c.AwaitReady()
	})
}

func (c *leaseCluster) checkNothingIsSuspended(fault func()) {
	c.t.Helper()
	instances := c.instancesOn(c.writer, c.vms...)
	fault()
	for _, i := range instances {
		if now := i.suspension(); now != i.shim.Suspension {
			c.t.Errorf("%s was suspended: its shim had %+v, and has %+v", i.name, i.shim.Suspension, now)
		}
	}
}

// crashDaemon kills the writer's daemon for twice the time of a failover. The machine still answers, so the leader waits.
func (c *leaseCluster) crashDaemon() {
	const absence = 12 * time.Second
	c.checkVMsContinue(absence, c.writer.Kill, func() time.Time {
		c.writer.Start()
		return time.Now()
	})
}

func (c *leaseCluster) killAllDaemons() {
	kill := func() {
		for _, n := range c.nodes {
			n.Kill()
		}
	}
	start := func() time.Time {
		for _, n := range c.nodes {
			n.Start()
		}
		return time.Now()
	}
	c.checkVMsContinue(longOutage(2*time.Minute), kill, start)
}

// cutAllLinks imitates a switch that reboots. The links return in the given order, over 20 s.
func (c *leaseCluster) cutAllLinks(order ...*Node) {
	const (
		interval = 10 * time.Second
		quorum   = 2
	)
	cut := func() {
		for _, n := range c.nodes {
			c.lan.Unplug(c.indexOf(n))
		}
	}
	plug := func() (possibleAt time.Time) {
		linksNeeded := max(quorum, slices.Index(order, c.writer)+1)
		for i, n := range order {
			if i > 0 {
				time.Sleep(interval)
			}
			c.lan.Plug(c.indexOf(n))
			if i+1 == linksNeeded {
				possibleAt = time.Now()
			}
		}
		return possibleAt
	}
	c.checkVMsContinue(longOutage(2*time.Minute), cut, plug)
}

// checkVMsContinue checks that an outage suspends the VMs, and that the same instances continue with an open transaction.
// end returns the time from which the writer could reach a quorum.
func (c *leaseCluster) checkVMsContinue(length time.Duration, begin func(), end func() time.Time) {
	c.t.Helper()
	instances := c.instancesOn(c.writer, c.vms...)
	commit := c.openTransaction()

	start := time.Now()
	begin()
	var during []shim.Suspension
	for _, i := range instances {
		during = append(during, i.awaitSuspended(true))
	}
	time.Sleep(length - time.Since(start))
	returnedAt := end()

	for index, i := range instances {
		before := during[index]
		after := i.awaitSuspended(false)
		continuedAt := wallTime(before.Since + after.Total - before.Total)
		c.t.Logf("%s was suspended %.2f s after the fault, and continued %.2f s after the return (suspensions: %d, load average %s)", i.name,
			wallTime(before.Since).Sub(start).Seconds(), continuedAt.Sub(returnedAt).Seconds(), after.Count-before.Count, loadAverage())
	}
	commit()

	c.awaitCalm()
	for _, i := range instances {
		i.awaitSuspended(false)
	}
	c.t.Logf("a copy has dropped out: %t", firstEvent(c.eventsSince(start), vocab.EventCopyDropped) != nil)
}

// openTransaction inserts a row, and returns a function that commits it. The connection goes to the writer's own
// address, because a move of the floating address would end it.
func (c *leaseCluster) openTransaction() (commit func()) {
	c.t.Helper()
	address := netnstest.Address(c.indexOf(c.writer)) + ":5432"
	conn := orPanic(logInToPostgres(orPanic(c.client.Dial("tcp", nil, address, time.Minute)), bootTimeout))

	// The keepalive probes of Go would end the connection after 150 s. A program in C sends none by default.
	orPanic(0, conn.Conn.(*net.TCPConn).SetKeepAlive(false))

	id := fmt.Sprint(c.lastRow.Add(1))
	orPanic(conn.query("begin; " + insertRecord(id)))
	return func() {
		c.t.Helper()
		defer conn.Close()
		if _, err := conn.query("commit"); err != nil {
			c.t.Fatalf("the open transaction has not committed: %v", err)
		}
		c.noteConfirmed(id)
	}
}

// cutOffWriter unplugs the writer until its VMs run elsewhere. The old instances must never execute again.
func (c *leaseCluster) cutOffWriter() {
	old := c.instancesOn(c.writer, c.vms...)
	c.lan.Unplug(c.indexOf(c.writer))

	var frozen []*frozenInstance
	for _, i := range old {
		frozen = append(frozen, watchFrozen(i))
	}
	for _, f := range frozen {
		f.tryToWake()
		c.awaitAnswer(f.name)
		f.tryToWake()
		f.checkPrecedes(c.withoutNode(c.writer))
	}

	c.lan.Plug(c.indexOf(c.writer))
	for _, f := range frozen {
		f.awaitEnd()
	}
}

// frozenInstance watches the CPU time of a suspended hypervisor. The network and the mirrors drop the traffic of a
// fenced instance, so they would not show that it executes.
type frozenInstance struct {
	instance
	since time.Time
	// gained receives the CPU time that the hypervisor has used since its suspension, when it has ended.
	gained chan time.Duration
}

func watchFrozen(i instance) *frozenInstance {
	t := i.host.t
	t.Helper()
	f := &frozenInstance{instance: i, since: wallTime(i.awaitSuspended(true).Since), gained: make(chan time.Duration, 1)}
	pid := hypervisorPID(i.shim)
	first, err := userTime(pid)
	if first == 0 || err != nil {
		t.Fatalf("the hypervisor of %s has no CPU time (error: %v)", i.name, err)
	}

	go func() {
		last := first
		for ; t.Context().Err() == nil; time.Sleep(2 * time.Millisecond) {
			now, err := userTime(pid)
			if err != nil || !vmdir.Alive(i.shim.VM) {
				break
			}
			last = now
		}
		f.gained <- last - first
	}()
	return f
}

// userTime returns the CPU time of a process outside the kernel, which includes its guest. Signals and the exit use
// time in the kernel, and /proc would count a part of that as user time.
func userTime(pid int) (time.Duration, error) {
	const virtualClock = 1 // CPUCLOCK_VIRT
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|virtualClock), &t)
	return time.Duration(t.Nano()), err
}

// tryToWake sends SIGCONT to the hypervisor and its shim.
func (f *frozenInstance) tryToWake() {
	for _, process := range []shim.Process{f.shim.VM, f.shim.Shim} {
		if vmdir.Alive(process) {
			_ = syscall.Kill(process.PID, syscall.SIGCONT) // the process may have ended meanwhile
		}
	}
}

// checkPrecedes checks that the instance is still suspended, and that its replacement has started after the suspension.
func (f *frozenInstance) checkPrecedes(others *Cluster) {
	t := f.host.t
	t.Helper()
	if f.suspension().Since == 0 {
		t.Fatalf("THE OLD INSTANCE OF %s HAS CONTINUED", f.name)
	}

	replacement := others.instancesOn(others.HostOf(f.name), f.name)[0]
	gap := wallTime(replacement.shim.Started).Sub(f.since)
	if gap <= 0 {
		t.Fatalf("%s HAS RUN TWICE for %v", f.name, -gap)
	}
	t.Logf("%s has started on %s %.2f s after its suspension", f.name, replacement.host.Name, gap.Seconds())
}

// awaitEnd sends SIGCONT until the host has killed the instance, and checks its CPU time.
func (f *frozenInstance) awaitEnd() {
	t := f.host.t
	t.Helper()
	eventually(t, time.Minute, "the end of the old instance of "+f.name, func() error {
		f.tryToWake()
		if vmdir.Alive(f.shim.VM) {
			return fmt.Errorf("process %d exists", f.shim.VM.PID)
		}
		return nil
	})
	if gained := <-f.gained; gained != 0 {
		t.Fatalf("THE OLD INSTANCE OF %s HAS EXECUTED for %v after its suspension", f.name, gained)
	}
}
