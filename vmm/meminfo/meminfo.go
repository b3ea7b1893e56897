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

	"github.com/blixard/blixard/vmm/procfile"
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

	kib := procfile.ParseTable(string(text))
	total := kib.Number("MemTotal") << 10
	if total == 0 || kib["MemAvailable"] == nil {
		return Memory{}, errors.New("/proc/meminfo lacks MemTotal or MemAvailable")
	}

	// A container may see its own limit as the total, and the cache of the whole machine.
	available := min(kib.Number("MemAvailable")<<10+releasableARCBytes(proc), total)
	return Memory{TotalBytes: total, AvailableBytes: available}, nil
}

// releasableARCBytes returns how much of its cache ZFS gives up under pressure. ZFS keeps a minimum size, and all
// buffers that are dirty or in use.
func releasableARCBytes(proc fs.FS) uint64 {
	text, _ := fs.ReadFile(proc, "spl/kstat/zfs/arcstats") // missing without ZFS

	const valueColumn = 1 // after the type
	table := procfile.ParseTable(string(text))
	arc := func(name string) uint64 { return table.NumberAt(name, valueColumn) }

	aboveMinimum := arc("size") - min(arc("c_min"), arc("size"))
	evictable := arc("mru_evictable_data") + arc("mru_evictable_metadata") + arc("mfu_evictable_data") + arc("mfu_evictable_metadata")
	return min(aboveMinimum, evictable)
}
