package reclaim

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/procfile"
)

// compactAfterKiB is how much is evicted between two compactions. The balloon reports only free blocks of 2 MiB.
const compactAfterKiB = 16 << 10

// Run evicts cold page cache until the guest ends. It requires Linux 5.19, and cgroup2 at /sys/fs/cgroup.
// Without them, or after any other failure, the guest keeps its cache.
func Run() {
	var decision policy
	var scatteredKiB uint64
	for {
		time.Sleep(roundInterval)
		memory := procfile.ReadTable("/proc/meminfo")
		refaults := procfile.ReadTable("/proc/vmstat").Number("workingset_refault_file")
		stepKiB := decision.nextStepKiB(sample{cacheKiB: evictableKiB(memory), refaults: refaults})
		if stepKiB == 0 {
			continue
		}
		if !reportsFreePages() {
			return // the host would gain nothing
		}

		// The memory of programs must not go to swap space. Linux before 6.11 rejects the option, and evicts nothing.
		request := fmt.Sprintf("%dK", stepKiB)
		if memory.Number("SwapTotal") > 0 {
			request += " swappiness=0"
		}
		if err := os.WriteFile("/sys/fs/cgroup/memory.reclaim", []byte(request), 0); err != nil {
			continue
		}

		scatteredKiB += stepKiB
		if scatteredKiB >= compactAfterKiB {
			_ = os.WriteFile("/proc/sys/vm/compact_memory", []byte("1"), 0)
			scatteredKiB = 0
		}
	}
}

// evictableKiB returns sample.cacheKiB for the counters of /proc/meminfo.
func evictableKiB(memory procfile.Table) uint64 {
	cache := memory.Number("Active(file)") + memory.Number("Inactive(file)")
	mappedFiles := memory.Number("Mapped") - min(memory.Number("Shmem"), memory.Number("Mapped"))
	return cache - min(mappedFiles+memory.Number("Dirty"), cache)
}

// reportsFreePages reports whether the guest has a balloon with the feature VIRTIO_BALLOON_F_REPORTING.
func reportsFreePages() bool {
	const reportingBit = 5
	files, _ := filepath.Glob("/sys/bus/virtio/drivers/virtio_balloon/virtio*/features")
	for _, file := range files {
		bits, _ := os.ReadFile(file)
		if len(bits) > reportingBit && bits[reportingBit] == '1' {
			return true
		}
	}
	return false
}
