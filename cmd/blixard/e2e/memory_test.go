package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/testtier"
)

// ownMiB returns the memory of a process that its host can't drop. Shared pages count in proportion.
func ownMiB(pid int) (mib float64) {
	rollup, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid)) // a process that has ended has none
	for _, field := range regexp.MustCompile(`Pss_(?:Anon|Shmem): +(\d+)`).FindAllSubmatch(rollup, -1) {
		mib += orPanic(strconv.ParseFloat(string(field[1]), 64)) / 1024
	}
	return mib
}

// checkMemoryReturns runs a command that makes a guest use memory, and then one that ends the use. The host must get
// most of the memory back. The log has the time that this took.
func checkMemoryReturns(t *testing.T, mib float64, use, release string) {
	m := newLocal(t)
	m.env = append(m.env, "BLIXARD_TIMEOUT=1h")
	m.runIdle("a", startRegistry(t).Image("debian:12"), "-m", "2g", "--memory-reservation", "128m", "--shm-size", "2g")
	m.restartFromTemplate("a") // the harder case, in which a part of the memory is a file
	pid := 0
	for _, state := range m.node.RunningVMs() {
		pid = state.VM.PID
	}

	idleMiB := ownMiB(pid)
	m.Must("exec", "a", "sh", "-ec", use)
	peakMiB := ownMiB(pid)
	if peakMiB < idleMiB+mib*3/4 {
		t.Fatalf("the hypervisor has grown only from %.0f to %.0f MiB", idleMiB, peakMiB)
	}

	m.Must("exec", "a", "sh", "-ec", release)
	released := time.Now()
	m.Eventually(15*time.Minute, "four fifths of the memory have returned", func() error {
		time.Sleep(time.Second) // a measurement walks all pages
		if now := ownMiB(pid); now > peakMiB-mib*4/5 {
			return fmt.Errorf("the hypervisor has %.0f MiB", now)
		}
		return nil
	})
	t.Logf("%.0f MiB idle, %.0f MiB in use, %.0f MiB after %.0f s", idleMiB, peakMiB, ownMiB(pid), time.Since(released).Seconds())
	m.Must("exec", "a", "true")
}

func TestFreedMemoryReturnsToHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	checkMemoryReturns(t, 1536, "dd if=/dev/zero of=/dev/shm/data bs=1M count=1536", "rm /dev/shm/data")
}

func TestColdPageCacheReturnsToHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	checkMemoryReturns(t, 1536, "dd if=/dev/zero of=/data bs=1M count=1536", "sync")
}

// A host is lost while all VMs of the other, full host grow. Both are in a guest, because this machine may lack the
// memory controller, and must not run short itself.
func TestFullHostKeepsLeaseAndReservations(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	m := newLocal(t)
	m.env = append(m.env, "BLIXARD_TIMEOUT=1h")
	m.runIdle("machine", startRegistry(t).Image("debian:12"), "-m", "1536m", "--template", "off", "--privileged", "--shm-size", "1g")
	for _, file := range []string{filepath.Join(bin, "blixard"), filepath.Join(bin, "blixard-shim"), "testdata/full-host.sh"} {
		m.Must("cp", file, "machine:/opt/")
	}

	const lease = "20s" // the machine is emulated, and shares its CPU with other tests
	out, err := m.Command(t.Context(), "exec", "machine", "bash", "/opt/full-host.sh", lease).CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Fatal(err)
	}

	for rule, pattern := range map[string]string{
		"a VM that reserves all keeps running":      `\b1 /tmp/whole.starts`,
		"a VM within its reservation keeps running": `\b1 /tmp/modest.starts`,
		"a VM that is not furthest above does too":  `\b1 /tmp/above.starts`,
		"the VM of the lost host starts once more":  `\b2 /tmp/moved.starts`,
		"the VMs reach their limit first":           `\b0 kills on a full machine`,
		"an event names the remedy":                 `greedy.*--memory-reservation.*Displaced`,
		"stats proposes a reservation":              `above uses 160 MiB and reserves 128 MiB.* Reserve 256m`,
	} {
		if !regexp.MustCompile(pattern).Match(out) {
			t.Errorf("%s: the output does not match %q", rule, pattern)
		}
	}
	if event := regexp.MustCompile(`(HostFenced|VMSuspended|VMContinued) .*\bn1\b.*`).Find(out); event != nil {
		t.Errorf("the full host has lost its lease: %s", event)
	}
}
