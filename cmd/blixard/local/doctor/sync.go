package doctor

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/vmm/durable"
)

const (
	syncRounds = 5
	// syncLimit is the time for all rounds, after which the disk counts as hung.
	syncLimit = 30 * time.Second

	useFasterDisk = "set data_dir in blixard.toml to a faster disk"
)

// checkSync measures how long the disk of the data directory takes to make a small write durable.
func checkSync(dataDir string) *check {
	result := make(chan *check, 1)
	go func() {
		median, err := measureSyncs(nearestDirectory(dataDir))
		if os.IsPermission(err) {
			result <- ok("not measured, because only root may write to %s", dataDir)
		} else if err != nil {
			result <- warning("a test write has failed: "+err.Error(), "check the disk of "+dataDir)
		} else {
			result <- judgeSync(median)
		}
	}()

	select {
	case c := <-result:
		return c
	case <-time.After(syncLimit):
		return warning(fmt.Sprintf("%d writes to %s take more than %v", syncRounds, dataDir, syncLimit), useFasterDisk)
	}
}

// nearestDirectory returns dir, or its nearest existing parent, because only the first start creates the data directory.
func nearestDirectory(dir string) string {
	for {
		_, err := os.Stat(dir)
		parent := filepath.Dir(dir)
		if err == nil || parent == dir {
			return dir
		}
		dir = parent
	}
}

// measureSyncs returns the median time to write and sync a block of a temporary file. The file has a name, because btrfs skips the syncs of others.
func measureSyncs(dir string) (time.Duration, error) {
	file, err := os.CreateTemp(dir, ".blixard-doctor-")
	if err != nil {
		return 0, err
	}
	defer file.Close()
	defer func() { _ = os.Remove(file.Name()) }() // a leftover of 4 KiB does no harm

	var times []time.Duration
	for range syncRounds {
		begun := time.Now()
		if _, err := file.WriteAt(make([]byte, 4096), 0); err != nil {
			return 0, err
		}
		if err := durable.SyncFile(file.Name()); err != nil {
			return 0, err
		}
		times = append(times, time.Since(begun))
	}

	slices.Sort(times)
	return times[len(times)/2], nil
}

func judgeSync(median time.Duration) *check {
	writeMs := uint32(median.Milliseconds())
	if writeMs < record.SlowWriteMs {
		return ok("a write is durable after %.1f ms", median.Seconds()*1000)
	}
	return warning(
		fmt.Sprintf("a write takes %d ms, so the loss of the leader could suspend VMs if this machine votes", writeMs),
		fmt.Sprintf("%s, or run 'blixard cluster settings update --lease %ds'", useFasterDisk, record.AdvisedLeaseMs(writeMs)/1000),
	)
}
