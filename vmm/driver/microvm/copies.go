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

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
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
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	if d.User != nil {
		if err := f.Chown(int(d.User.UID), int(d.User.GID)); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, formatTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir = fmt.Sprint("/proc/self/fd/", f.Fd()) // the user can't enter the directories above
	return runAs(cmd, d.User)
}

// checkCopiedShares refuses copies for a runner with a share that the spec does not list, unless it is in the Nix store.
func checkCopiedShares(spec *blixardv1.VMSpec, shares []nix.Share) error {
	for _, s := range shares {
		if spec.GetCopies() > 1 && (s.OnHost || !filepath.IsAbs(s.Source)) {
			return fmt.Errorf("the share %s can't have copies: use a volume in its place, or set copies to 1", s.Tag)
		}
	}
	return nil
}

// noteServedDisks writes servedList. The result is the arguments that keep QEMU from reading a disk at its start.
// The block server of a migration's target does not answer at that time.
func noteServedDisks(b driver.Boot) (args []string, err error) {
	names := ""
	for _, d := range b.Disks {
		names += d.Name + "\n"
		args = strings.Fields("-global virtio-blk-device.cyls=16383 -global virtio-blk-device.heads=16 -global virtio-blk-device.secs=63")
	}
	return args, durable.WriteFile(filepath.Join(b.Dir.Run, servedList), []byte(names), 0o600)
}

// isServed reports whether a block server shows a file of a VM.
func isServed(p driver.Dir, name string) bool {
	names, _ := os.ReadFile(filepath.Join(p.Run, servedList)) // a missing list names nothing
	return slices.Contains(strings.Fields(string(names)), name)
}
