package container

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/procfile"
)

// cgroup is a directory in the agent's mount of cgroup2.
type cgroup string

const (
	rootCgroup cgroup = "/sys/fs/cgroup"
	// podCgroup has a cgroup for each sandbox of a pod. The agent stays outside.
	podCgroup = rootCgroup + "/pod"
)

func (c cgroup) file(name string) string { return string(c) + "/" + name }

func (c cgroup) set(name string, value any) error {
	return writeExisting(c.file(name), fmt.Sprint(value))
}

// createPodCgroup limits all containers together, so that some memory stays for the agent. The kernel never kills process 1,
// but panics if files in memory have taken the rest.
func createPodCgroup(containers int) error {
	const (
		controllers = "+cpu +memory +pids"
		agentBytes  = 16 << 20
		// bytesPerContainer is for the agent's threads and buffers, and for the queues of an interface.
		bytesPerContainer = 1 << 20
	)

	if err := os.Mkdir(string(podCgroup), 0o755); err != nil {
		return err
	}
	if _, err := os.Stat(podCgroup.file("cgroup.kill")); err != nil {
		return errors.New("a pod requires Linux 5.14 or newer in its guest: see 'blixard kernel --help'")
	}
	for _, parent := range []cgroup{rootCgroup, podCgroup} {
		if err := parent.set("cgroup.subtree_control", controllers); err != nil {
			return err
		}
	}

	available := procfile.ReadTable("/proc/meminfo").Number("MemAvailable") << 10
	reserved := min(agentBytes+uint64(containers)*bytesPerContainer, available/2)
	return podCgroup.set("memory.max", available-reserved)
}

// initLimits are for the init of a container. It has its own cgroup, because Go's runtime crashes if it is denied a thread.
var initLimits = Limits{Pids: 64, MemoryBytes: 32 << 20}

// createCgroups sets cgroup and initCgroup. The only container of a VM needs one only for a limit.
func (s *Sandbox) createCgroups() error {
	s.cgroup = rootCgroup
	s.initCgroup = rootCgroup

	switch {
	case s.InPod():
		s.cgroup = cgroup(podCgroup.file(s.Name + "." + s.guest.nextID()))
	case s.Limits.Pids == 0:
		return nil
	case s.options.OneOff:
		s.cgroup = cgroup(rootCgroup.file("one-off." + s.guest.nextID()))
	default:
		s.cgroup = cgroup(rootCgroup.file("program"))
		if err := rootCgroup.set("cgroup.subtree_control", "+pids"); err != nil {
			return err
		}
	}
	if err := s.createCgroup(s.cgroup, s.Limits); err != nil {
		return err
	}

	if !s.InPod() || !s.Init {
		return nil
	}
	s.initCgroup = s.cgroup + ".init"
	return s.createCgroup(s.initCgroup, initLimits)
}

func (s *Sandbox) createCgroup(c cgroup, limits Limits) error {
	if err := os.Mkdir(string(c), 0o755); err != nil {
		return err
	}
	s.atClose(c.remove)

	const (
		periodMicroseconds = 100_000
		defaultShares      = 1024
		defaultWeight      = 100
		maxWeight          = 10_000
	)
	weight := (uint64(limits.CPUShares)*defaultWeight + defaultShares - 1) / defaultShares // rounded up
	settings := map[string]uint64{
		"pids.max":   uint64(limits.Pids),
		"memory.max": limits.MemoryBytes,
		"memory.low": limits.ReservedBytes,
		"cpu.max":    uint64(limits.CPUs) * periodMicroseconds,
		"cpu.weight": min(weight, maxWeight),
	}
	for name, value := range settings {
		if value == 0 {
			continue
		}
		if err := c.set(name, value); err != nil {
			return err
		}
	}

	if !s.Confined {
		return nil
	}
	return c.allowOnly(s.devices)
}

// openProcs opens the file by which a process joins the cgroup. If a program such as systemd has divided the cgroup, only
// a part of it can have processes.
func (c cgroup) openProcs() (*os.File, error) {
	if controllers, _ := os.ReadFile(c.file("cgroup.subtree_control")); len(bytes.TrimSpace(controllers)) > 0 {
		c += "/commands"
		_ = os.Mkdir(string(c), 0o755) // may exist
	}
	return os.OpenFile(c.file("cgroup.procs"), os.O_WRONLY, 0)
}

// kill kills all processes. That fails only outside of a pod, where the end of the PID namespace does the same.
func (c cgroup) kill() {
	if c != rootCgroup {
		_ = c.set("cgroup.kill", 1)
	}
}

// remove returns when all processes have ended.
func (c cgroup) remove() {
	for procfile.ReadTable(c.file("cgroup.events")).Number("populated") != 0 {
		c.kill()
		time.Sleep(10 * time.Millisecond)
	}

	entries, _ := os.ReadDir(string(c)) // after a failure, an empty cgroup remains
	for _, entry := range entries {
		if entry.IsDir() {
			cgroup(c.file(entry.Name())).remove()
		}
	}
	_ = unix.Rmdir(string(c))
}

// readNumber returns the content of a file that has only a number, or 0 if the file is missing.
func (c cgroup) readNumber(name string) uint64 {
	text, _ := os.ReadFile(c.file(name))
	number, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	return number
}

// KilledForMemory reports whether the kernel has killed a process of the sandbox for lack of memory.
func (s *Sandbox) KilledForMemory() bool {
	if s.InPod() {
		return procfile.ReadTable(s.cgroup.file("memory.events")).Number("oom_kill") > 0
	}
	return procfile.ReadTable("/proc/vmstat").Number("oom_kill") > 0
}

// ReadUsage returns what a container of a pod has used. As in Docker, the memory excludes files that were not used lately.
func (s *Sandbox) ReadUsage() (agent.Usage, error) {
	dir, err := s.NetDir()
	if err != nil {
		return agent.Usage{}, err
	}

	memory := s.cgroup.readNumber("memory.current")
	usage := agent.Usage{
		Age:         time.Since(s.created),
		CPUTime:     time.Duration(procfile.ReadTable(s.cgroup.file("cpu.stat")).Number("usage_usec")) * time.Microsecond,
		MemoryBytes: memory - min(memory, procfile.ReadTable(s.cgroup.file("memory.stat")).Number("inactive_file")),
		Tasks:       uint32(s.cgroup.readNumber("pids.current")),
	}

	const sentField = 8
	table, _ := os.ReadFile(dir + "/dev") // the program may just have ended
	for line := range strings.Lines(string(table)) {
		name, counters, _ := strings.Cut(strings.TrimSpace(line), ":")
		if fields := strings.Fields(counters); name != "lo" && len(fields) > sentField {
			received, _ := strconv.ParseUint(fields[0], 10, 64)
			sent, _ := strconv.ParseUint(fields[sentField], 10, 64)
			usage.ReceivedBytes += received
			usage.SentBytes += sent
		}
	}
	return usage, nil
}
