package container

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"strconv"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/storage/ext4/summary"
)

// The results of CheckDisk and RepairDisk that are not failures of the check itself.
var (
	ErrDamaged      = errors.New("the file system is damaged")
	ErrNoFileSystem = errors.New("the disk has no ext4 file system")
)

// The bits of the exit code of e2fsck.
const (
	checkerHasFixed     = 1 | 2
	checkerHasLeftError = 4
)

// CheckDisk runs e2fsck on each ext4 file system of a device, and writes nothing to the device. It runs in a container
// with abi.CheckerPath.
func CheckDisk(device string, output io.Writer) error {
	systems, skipped, err := readFileSystems(device)
	if err != nil {
		return err
	}
	for _, number := range skipped {
		fmt.Fprintf(output, "Partition %d %s\n", number, summary.SkippedNote)
	}

	replayed := "" // the device with the results of the recoveries
	for _, system := range systems {
		checked := device

		// 'e2fsck -n' ignores the journal, and so would report each crash as damage.
		if system.NeedsRecovery {
			if replayed == "" {
				overlay, err := overlayInMemory(ownDir+"/modules", device, math.MaxInt64)
				if err != nil {
					return fmt.Errorf("prepare to replay the journal in memory: %w", err)
				}
				replayed = overlay.device
			}
			checked = replayed
			if err := runChecker(checked, system, output, "-p", "-E", "journal_only"); err != nil {
				return err
			}
		}

		if err := runChecker(checked, system, output, "-f", "-n"); err != nil {
			return err
		}
		if system.IsDamaged {
			fmt.Fprintln(output, "The superblock or a group descriptor is invalid, or a kernel has recorded an error.")
			return ErrDamaged
		}
	}
	return nil
}

// RepairDisk lets e2fsck correct each ext4 file system of a device, and then checks the result.
func RepairDisk(device string, output io.Writer) error {
	systems, _, err := readFileSystems(device)
	if err != nil {
		return err
	}

	for _, system := range systems {
		// One pass can uncover work for another.
		err := runChecker(device, system, output, "-f", "-y")
		if errors.Is(err, ErrDamaged) {
			err = runChecker(device, system, output, "-f", "-y")
		}
		if err != nil {
			return err
		}
	}
	return CheckDisk(device, output)
}

// readFileSystems also returns the numbers of the partitions without ext4.
func readFileSystems(device string) (systems []summary.FileSystem, skipped []int, _ error) {
	disk, err := os.Open(device)
	if err != nil {
		return nil, nil, err
	}
	defer disk.Close()
	size, err := disk.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, nil, err
	}

	systems, err = summary.Read(disk, size)
	if err != nil {
		return nil, nil, err
	}
	if len(systems) == 0 {
		return nil, nil, ErrNoFileSystem
	}
	skipped, err = summary.SkippedPartitions(disk, size, systems)
	return systems, skipped, err
}

// runChecker returns ErrDamaged if e2fsck leaves errors.
func runChecker(device string, system summary.FileSystem, output io.Writer, options ...string) error {
	if system.Offset != 0 {
		fmt.Fprintf(output, "Partition %d:\n", system.Partition)
		device += "?offset=" + strconv.FormatInt(system.Offset, 10)
	}

	options = append(system.CheckerOptions(), options...)
	cmd := exec.Command(abi.CheckerPath, append(options, device)...)
	cmd.Env = []string{"LD_LIBRARY_PATH=" + abi.CheckerLibraries}
	cmd.Stdout = output
	cmd.Stderr = output
	err := cmd.Run()

	code := cmd.ProcessState.ExitCode() // -1 without an exit
	switch {
	case code >= 0 && code&^checkerHasFixed == 0:
		return nil
	case code > 0 && (code&checkerHasLeftError != 0 || system.IsDamaged):
		return ErrDamaged
	}
	return fmt.Errorf("e2fsck could not finish: %w", err)
}
