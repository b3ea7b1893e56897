package microvm

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/nix"
)

// servedList is the file in the run directory with the names of the volumes that block servers show.
const servedList = "served"

const formatTimeout = 10 * time.Minute

// FormatImage creates the file of a volume in the empty directory dir, with the commands of its runner. The runner
// itself would skip them, because the volume exists before its first start.
func (d *Driver) FormatImage(ctx context.Context, runner, dir, image string) error {
	argv, err := nix.FormatCommand(runner, image)
	if err != nil {
		return err
	}

	// The user can't enter the directories above dir, so the command reaches it through a descriptor.
	workDir, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("format %s: %w", image, err)
	}
	defer workDir.Close()
	if d.User != nil {
		if err := workDir.Chown(int(d.User.UID), int(d.User.GID)); err != nil {
			return fmt.Errorf("format %s: %w", image, err)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, formatTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir = fmt.Sprintf("/proc/self/fd/%d", workDir.Fd())
	return runAs(cmd, d.User)
}

// noteServedDisks writes servedList. The result is the arguments that keep QEMU from reading a disk at its start.
// The block server of a migration's target does not answer at that time.
func noteServedDisks(b driver.Boot) ([]string, error) {
	var names []byte
	for _, disk := range b.Disks {
		names = append(names, disk.Name+"\n"...)
	}
	if err := durable.WriteFile(filepath.Join(b.Dir.Run, servedList), names, 0o600); err != nil {
		return nil, fmt.Errorf("write the list of disks with copies: %w", err)
	}

	if len(b.Disks) == 0 {
		return nil, nil
	}
	// With a given geometry, QEMU does not guess one from the disk's first sector.
	return []string{
		"-global", "virtio-blk-device.cyls=16383",
		"-global", "virtio-blk-device.heads=16",
		"-global", "virtio-blk-device.secs=63",
	}, nil
}

// isServed reports whether a block server shows a file of a VM.
func isServed(dir driver.Dir, name string) bool {
	names, _ := os.ReadFile(filepath.Join(dir.Run, servedList)) // a missing list names nothing
	return slices.Contains(strings.Fields(string(names)), name)
}
