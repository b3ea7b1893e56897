package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// delayArgs returns the arguments with which strace delays each sync of a process.
func delayArgs(delay time.Duration) []string {
	const syncs = "fsync,fdatasync"
	return []string{"-f", "-qq", "-o", os.DevNull, "-e", "trace=" + syncs, "-e", fmt.Sprintf("inject=%s:delay_exit=%d", syncs, delay.Microseconds())}
}

func skipWithoutStrace(t *testing.T) {
	if _, err := exec.LookPath("strace"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and strace")
	}
}

// delaySyncs makes each sync of the daemon take longer, until the test ends or undo is called.
func (n *Node) delaySyncs(delay time.Duration) (undo func()) {
	tracer := exec.Command("strace", append(delayArgs(delay), "-p", strconv.Itoa(n.PID))...)
	n.must(tracer.Start())
	undo = func() {
		_ = tracer.Process.Signal(syscall.SIGTERM)
		_ = tracer.Wait()
	}
	n.t.Cleanup(undo)

	eventually(n.t, bootTimeout, "strace has attached", func() error {
		if status := string(orPanic(os.ReadFile(fmt.Sprintf("/proc/%d/status", n.PID)))); strings.Contains(status, "TracerPid:\t0\n") {
			return errors.New("the daemon has no tracer")
		}
		return nil
	})
	return undo
}

// awaitAdvisedLease returns the lease in the alert about a node's disk.
func (c *Cluster) awaitAdvisedLease(slow *Node) (lease string) {
	alert := regexp.MustCompile(`(?s)the disk of ` + slow.Name + ` takes.*?--lease (\d+s)`)
	c.Eventually(2*time.Minute, "the alert about "+slow.Name, func() error {
		out := c.Run("alert", "list", "-o", "json").out
		if found := alert.FindStringSubmatch(out); found != nil {
			lease = found[1]
			return nil
		}
		time.Sleep(time.Second)
		return errors.New(out)
	})
	return lease
}

func TestSlowDisksElectALeader(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipUnlessSuspends(t)
	skipWithoutStrace(t)
	t.Parallel()

	for _, test := range []slowDiskCase{
		{name: "300 ms on all", delay: 300 * time.Millisecond, onAll: true},
		{name: "1 s on all", delay: time.Second, onAll: true},
		{name: "2 s on a follower", delay: 2 * time.Second},
		{name: "1 s on all and a stall", delay: time.Second, onAll: true, stalls: true},
	} {
		t.Run(test.name+" with the default lease", func(t *testing.T) { test.run(t, false) })
		t.Run(test.name+" with the advised lease", func(t *testing.T) { test.run(t, true) })
	}
}

type slowDiskCase struct {
	name   string
	delay  time.Duration
	onAll  bool // otherwise only one follower is slow
	stalls bool // the leader's disk stalls for 6 s; otherwise the leader is unplugged
}

func (test slowDiskCase) run(t *testing.T, takesAdvice bool) {
	t.Parallel()
	c := startCluster(t, 3, withNamespaces(t), func(o *options) { o.settings = nil })
	leader := c.Leader()
	follower := c.Node(c.otherIndex(leader))
	c.createOnNode(c.indexOf(follower), "web")
	web := c.instancesOn(follower, "web")[0]

	undo := map[*Node]func(){}
	for _, n := range c.nodes {
		if test.onAll || n == follower {
			undo[n] = n.delaySyncs(test.delay)
		}
	}
	c.Must("node", "cordon", leader.Name) // an idle server does not notice its disk
	lease := c.awaitAdvisedLease(follower)
	if takesAdvice {
		c.Must("cluster", "settings", "update", "--lease", lease)
		if alerts := c.Must("alert", "list"); strings.Contains(alerts, "DiskSlow") && test.onAll {
			t.Errorf("the advised lease does not end the alert:\n%s", alerts)
		}
		time.Sleep(3*test.delay + 5*time.Second) // the instance gets its new lease
	}
	if now := c.Leader(); now != leader {
		t.Fatalf("%s has replaced %s as the leader, without a fault", now.Name, leader.Name)
	}

	rest := c.withoutNode(leader)
	begun := time.Now()
	if test.stalls {
		undo[leader]()
		endStall := leader.delaySyncs(time.Minute)
		time.AfterFunc(6*time.Second, endStall)
	} else {
		c.Isolate(c.indexOf(leader), true, true)
	}
	rest.Must("node", "uncordon", leader.Name, "--timeout", "1m")
	t.Logf("the next write has taken %v", time.Since(begun))

	time.Sleep(orPanic(time.ParseDuration(lease)))
	suspension := web.awaitSuspended(false)
	t.Logf("the advised lease is %s, and the VM has stood for %v", lease, time.Duration(suspension.Total))
	if takesAdvice && suspension.Count > 0 {
		t.Error("the VM was suspended")
	}
}

func TestDoctorMeasuresSlowDisk(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipWithoutStrace(t)
	t.Parallel()

	doctor := exec.Command("strace", append(delayArgs(time.Second), bin+"/blixard", "doctor")...)
	doctor.Env = append(os.Environ(), "BLIXARD_KVM=no", "BLIXARD_DATA_DIR="+t.TempDir())
	out, _ := doctor.CombinedOutput() // other checks may fail on this machine
	if !regexp.MustCompile(`sync +warning .*--lease 20s`).Match(out) {
		t.Errorf("doctor advises no lease:\n%s", out)
	}
}

// The longer lease for a restart needs an entry in the log, and then a write on the host.
func TestDaemonRestartsOnSlowDisksWithoutSuspension(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipUnlessSuspends(t)
	skipWithoutStrace(t)
	t.Parallel()

	const delay = 2 * time.Second
	c := startCluster(t, 3, func(o *options) { o.settings = nil })
	leader := c.Leader()
	follower := c.Node(c.otherIndex(leader))
	c.createOnNode(c.indexOf(follower), "web")
	web := c.instancesOn(follower, "web")[0]

	for _, n := range c.nodes {
		n.delaySyncs(delay)
	}
	c.Must("node", "cordon", leader.Name) // an idle server does not notice its disk
	c.awaitAdvisedLease(follower)

	// The entry for the lease must wait for the write of another one.
	go c.Run("node", "uncordon", leader.Name)
	time.Sleep(delay / 4)

	begun := time.Now()
	follower.Signal(syscall.SIGTERM)
	eventually(t, time.Minute, "the end of the daemon", func() error {
		if follower.Alive() {
			return errors.New("the daemon runs")
		}
		return nil
	})
	t.Logf("the daemon has ended after %v", time.Since(begun))

	follower.Wrapper = slices.Concat([]string{"strace", "--daemonize"}, delayArgs(delay), follower.Wrapper)
	follower.Start().Await()
	t.Logf("the next daemon has answered after %v", time.Since(begun))

	time.Sleep(record.RestartLeaseMs * time.Millisecond)
	if suspension := web.awaitSuspended(false); suspension.Count > 0 {
		t.Errorf("the VM has stood for %v", time.Duration(suspension.Total))
	}
}

// Each frame takes 25 to 75 ms on its way to a machine, so a round trip takes about 100 ms.
func TestDistantServersElectALeader(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipWithoutTools(t, "nft")
	t.Parallel()

	r := newRig(t, 3)
	r.startWithAdmins(&logv1.Settings{})
	r.requireFreezers()
	for _, n := range r.nodes {
		t.Cleanup(orPanic(r.lan.DelayBetween(r.indexOf(n), 25*time.Millisecond, 75*time.Millisecond)))
	}

	leader := r.Leader()
	follower := r.Node(r.otherIndex(leader))
	r.createOnNode(r.indexOf(follower), "web")
	web := r.instancesOn(follower, "web")[0]

	time.Sleep(5 * record.DefaultLeaseMs * time.Millisecond)
	if suspension := web.awaitSuspended(false); suspension.Count > 0 {
		t.Errorf("the VM has stood for %v without a fault", time.Duration(suspension.Total))
	}
	if now := r.Leader(); now != leader {
		t.Fatalf("%s has replaced %s as the leader, without a fault", now.Name, leader.Name)
	}

	begun := time.Now()
	r.lan.Unplug(r.indexOf(leader))
	r.withoutNode(leader).Must("node", "cordon", leader.Name, "--timeout", "1m")
	t.Logf("the next write has taken %v", time.Since(begun))

	// A split vote may outlast the lease, so the VM only has to continue.
	time.Sleep(record.DefaultLeaseMs * time.Millisecond)
	t.Logf("the VM has stood for %v", time.Duration(web.awaitSuspended(false).Total))
}
