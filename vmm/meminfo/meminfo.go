// Package meminfo measures the memory of a machine.
//
// The kernel's MemAvailable includes the page cache, but not the cache of ZFS, the ARC. That cache grows to half of the
// machine or more, and shrinks when programs need the memory. So this package adds the part that ZFS can release.
package meminfo

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
)

// Memory is one measurement.
type Memory struct {
	TotalBytes uint64
	// AvailableBytes is what programs can get without swapping. It is at most TotalBytes.
	AvailableBytes uint64
}

// Read measures this machine.
func Read() (Memory, error) { return readFrom(os.DirFS("/proc")) }

func readFrom(proc fs.FS) (Memory, error) {
	text, err := fs.ReadFile(proc, "meminfo")
	if err != nil {
		return Memory{}, fmt.Errorf("read the memory of this machine from /proc: %w", err)
	}

	const valueColumn = 1 // MemTotal: 16303428 kB
	kib := parseCounters(text, valueColumn)
	total := kib["MemTotal:"] << 10
	availableKiB, hasAvailable := kib["MemAvailable:"]
	if total == 0 || !hasAvailable {
		return Memory{}, errors.New("/proc/meminfo lacks MemTotal or MemAvailable")
	}

	// A container may see its own limit as the total, and the cache of the whole machine.
	available := min(availableKiB<<10+releasableARCBytes(proc), total)
	return Memory{TotalBytes: total, AvailableBytes: available}, nil
}

// releasableARCBytes returns how much of its cache ZFS gives up under pressure. ZFS keeps a minimum size, and all
// buffers that are dirty or in use.
func releasableARCBytes(proc fs.FS) uint64 {
	text, _ := fs.ReadFile(proc, "spl/kstat/zfs/arcstats") // missing without ZFS

	const valueColumn = 2 // after the name and the type
	arc := parseCounters(text, valueColumn)
	aboveMinimum := arc["size"] - min(arc["c_min"], arc["size"])
	evictable := arc["mru_evictable_data"] + arc["mru_evictable_metadata"] + arc["mfu_evictable_data"] + arc["mfu_evictable_metadata"]
	return min(aboveMinimum, evictable)
}

// parseCounters returns the numbers in one column of a table, by the names in its first column.
func parseCounters(table []byte, column int) map[string]uint64 {
	counters := map[string]uint64{}
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) <= column {
			continue
		}
		if value, err := strconv.ParseUint(fields[column], 10, 64); err == nil {
			counters[fields[0]] = value
		}
	}
	return counters
}
