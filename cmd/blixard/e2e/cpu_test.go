package e2e

import (
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

const westmere = `model name\s*: Westmere`

// checkKeepsCPUModel checks that the guest roamer has the CPU Westmere-v1, also after a drain.
func checkKeepsCPUModel(c *Cluster) {
	c.t.Helper()
	r := watchRoamer(c)
	c.expectOutput(westmere, "exec", "roamer", "cat", "/proc/cpuinfo")

	// The guest can move live, so the drain needs no consent.
	to := r.otherHost()
	c.Must("node", "drain", c.HostOf("roamer").Name)
	r.awaitCounting(to)
	c.expectOutput(westmere, "exec", "roamer", "cat", "/proc/cpuinfo")
}

func TestGuestKeepsItsCPUModel(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := startCluster(t, 2)
	create := pushGuest(c)
	c.expectOutput(`CPU models for --cpu-model: .*Westmere-v1`, "node", "get", "n1")
	c.Must(create("roamer", "--cpu-model", "Westmere-v1", "--disk", roamDisk, "--cmdline", roamCmdline)...)
	checkKeepsCPUModel(c)

	// A snapshot returns with its own model, which its memory needs.
	bootID := c.Must("exec", "roamer", "cat", "/proc/sys/kernel/random/boot_id")
	c.Must("snapshot", "create", "roamer", "before")
	c.Must("vm", "update", "roamer", "--now", "--cpu-model", "Nehalem-v1")
	c.AwaitOutput("Nehalem Class", "exec", "roamer", "cat", "/proc/cpuinfo")
	c.Must("snapshot", "restore", "--yes", "before")
	c.AwaitOutput(bootID, "exec", "roamer", "cat", "/proc/sys/kernel/random/boot_id")
	c.expectOutput(westmere, "exec", "roamer", "cat", "/proc/cpuinfo")

	const xeonPhi = "KnightsMill-v1" // which QEMU can't emulate
	c.Fails(failure.ExitConflict, []string{"does not support the CPU model " + xeonPhi}, "vm", "update", "roamer", "--cpu-model", xeonPhi)
}

func TestFlakeGuestKeepsItsCPUModel(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	boot := countingLines(t)
	c := startNixCluster(t, 2)
	c.Must("--timeout", "180s", "vm", "create", "roamer", "--memory", "192", "--cpu-model", "Westmere-v1", "--flake", c.writeFlake("one", boot...))
	checkKeepsCPUModel(c.Cluster)

	c.Must("vm", "create", "package", "--no-wait", "--cpu-model", "Westmere-v1", "--flake", c.writeFlake("two", append(boot, "extraargs=no")...))
	c.Await("package", bootTimeout, "names the field", messageHas("cpu_model requires"))
}
