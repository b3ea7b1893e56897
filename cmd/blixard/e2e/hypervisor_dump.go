package e2e

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// dumpHypervisors describes each hypervisor that a failed test has left: its threads over half a
// second, and the guest's registers, interrupts and disk requests. The dump shows whether a hung guest loops or
// waits for an interrupt or a disk. The daemon must have exited, because QEMU's socket serves only one client.
func (n *Node) dumpHypervisors() (text string) {
	for _, dir := range n.VMDirs() {
		s, state, err := shimclient.Adopt(dir)
		if err != nil || state.Shim == nil {
			continue
		}
		if s != nil {
			s.Close()
		}
		pid := hypervisorPID(*state.Shim)
		before := describeThreads(pid)
		time.Sleep(500 * time.Millisecond)
		text += fmt.Sprintf("--- %s: VM %s, process %d\n%s%s", n.Name, state.Shim.Instance.UID, pid, before, describeThreads(pid)) +
			queryMonitor(filepath.Join(dir, "qmp"), "info status", "info registers", "info lapic", "info pic", "info irq", "info blockstats")
	}
	return text
}

// hypervisorPID returns the process that executes a guest. The shim starts a NixOS runner under an init process.
func hypervisorPID(state shim.State) int {
	for _, child := range procfile.Children(state.VM.PID) {
		if stat, _ := procfile.ReadStat(child); strings.HasPrefix(stat.Name, "qemu-system") {
			return child
		}
	}
	return state.VM.PID
}

// describeThreads returns a line for each thread of a process: state, wait channel, and user and
// system ticks.
func describeThreads(pid int) (text string) {
	threads := procfile.ReadThreads(pid)
	for _, id := range slices.Sorted(maps.Keys(threads)) {
		stat := threads[id]
		in, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/wchan", pid, id))
		text += fmt.Sprintf("%d %s: %c in %q, user %d system %d\n", id, stat.Name, stat.State, in, stat.UserTicks, stat.SystemTicks)
	}
	return text
}

// queryMonitor runs commands in QEMU's human monitor, and returns their output.
func queryMonitor(socket string, commands ...string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	c, err := qmp.Dial(ctx, socket, func(qmp.Event) {})
	if err != nil {
		return fmt.Sprintf("its monitor: %v\n", err)
	}
	defer c.Close()
	text := ""
	for _, line := range commands {
		answer, err := c.Monitor(ctx, line)
		if err != nil {
			return text + fmt.Sprintf("%s: %v\n", line, err)
		}
		text += fmt.Sprintf("(%s)\n%s", line, answer)
	}
	return text
}
