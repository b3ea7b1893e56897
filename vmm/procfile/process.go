// Package procfile parses the text files of Linux's /proc, and those of cgroups that have the same form.
//
// The shim and the agent need these parsers too, and they must stay small, so this package imports only the standard
// library. The daemon reads its statistics with prometheus/procfs.
package procfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// The values of Stat.State.
const (
	Stopped = 'T'
	Zombie  = 'Z'
	Dead    = 'X'
)

// Stat is the content of /proc/PID/stat, or of the same file of a thread: see proc_pid_stat(5).
type Stat struct {
	Name     string
	State    byte
	Parent   int
	Terminal int64 // a device number
	Flags    uint64
	Threads  int

	UserTicks, SystemTicks uint64
	StartTicks             uint64 // since the boot

	// ArgStart is the address of the command line, or 0 if the kernel does not reveal it.
	ArgStart int64
}

// ReadStat returns the Stat of a process. If the process is gone, the error wraps fs.ErrNotExist or ESRCH.
func ReadStat(pid int) (Stat, error) { return readStat(fmt.Sprintf("/proc/%d/stat", pid)) }

func readStat(path string) (Stat, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return Stat{}, err
	}
	return ParseStat(string(content))
}

// ParseStat parses the content of a file stat.
func ParseStat(content string) (Stat, error) {
	// The name is in parentheses, and may contain any character.
	_, afterPID, _ := strings.Cut(content, "(")
	name, afterName, _ := strings.CutLast(afterPID, ")")

	// The first two elements stand for the pid and the name, so that a field has its number in the manual, minus one.
	fields := append([]string{"", ""}, strings.Fields(afterName)...)
	const requiredFields = 22
	if len(fields) < requiredFields {
		return Stat{}, fmt.Errorf("the status of a process is incomplete: %q", content)
	}

	field := func(number int) int64 {
		if number > len(fields) {
			return 0
		}
		value, _ := strconv.ParseInt(fields[number-1], 10, 64) // the kernel prints these fields as numbers
		return value
	}
	return Stat{
		Name:        name,
		State:       fields[2][0],
		Parent:      int(field(4)),
		Terminal:    field(7),
		Flags:       uint64(field(9)),
		UserTicks:   uint64(field(14)),
		SystemTicks: uint64(field(15)),
		Threads:     int(field(20)),
		StartTicks:  uint64(field(22)),
		ArgStart:    field(48),
	}, nil
}

// IsStopped reports whether a signal has stopped the process or thread, or it is a zombie.
func (s Stat) IsStopped() bool { return s.State == Stopped || s.State == Zombie }

// ReadThreads returns the Stat of each thread of a process, by the id of the thread.
func ReadThreads(pid int) map[int]Stat { return readStats(fmt.Sprintf("/proc/%d/task", pid)) }

// ReadProcesses returns the Stat of each process, by its pid.
func ReadProcesses() map[int]Stat { return readStats("/proc") }

func readStats(dir string) map[int]Stat {
	stats := map[int]Stat{}
	entries, _ := os.ReadDir(dir) // a process that has ended has no threads
	for _, entry := range entries {
		id, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if stat, err := readStat(filepath.Join(dir, entry.Name(), "stat")); err == nil {
			stats[id] = stat
		}
	}
	return stats
}

// Children returns the children of all threads of a process. A process that has ended has none.
func Children(pid int) []int {
	var children []int
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid)) // the pattern is valid
	for _, file := range files {
		list, _ := os.ReadFile(file) // the thread may have ended
		for word := range strings.FieldsSeq(string(list)) {
			if child, err := strconv.Atoi(word); err == nil {
				children = append(children, child)
			}
		}
	}
	return children
}
