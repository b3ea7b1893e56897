package executor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/artifact"
)

// images prepares the files and devices of VMs that boot a kernel directly.
type images struct {
	store     *artifact.Store
	volumes   *storage.Volumes
	virtiofsd *virtiofsd
}

func (h *Host) images() images {
	return images{store: h.cfg.Store, volumes: h.volumes, virtiofsd: h.testedTools().virtiofsd}
}

// RequiredArtifacts returns the kernel, initrd and disk sources. The spec is validated again,
// because another version of Blixard may have accepted it.
func (m images) RequiredArtifacts(assignment *logv1.Assignment) ([]*blixardv1.ImageRef, error) {
	image := assignment.GetSpec().GetBoot()
	if image == nil {
		return nil, errors.New("this hypervisor boots images, and the spec does not have one")
	}
	if image.Kernel == nil {
		return nil, errors.New("the image has no kernel")
	}
	if err := checkCmdline(image.Cmdline); err != nil {
		return nil, err
	}
	if err := m.virtiofsd.checkPaths(assignment.Spec.Shares); err != nil {
		return nil, err
	}
	if err := checkDisks(image.Disks); err != nil {
		return nil, err
	}

	artifacts := []*blixardv1.ImageRef{image.Kernel}
	if image.Initrd != nil {
		artifacts = append(artifacts, image.Initrd)
	}
	for _, disk := range image.Disks {
		if disk.Source != nil {
			artifacts = append(artifacts, disk.Source)
		}
	}
	return artifacts, nil
}

func checkCmdline(cmdline string) error {
	const del = 0x7f
	for _, c := range []byte(cmdline) {
		if c < ' ' || c == del {
			return fmt.Errorf("image.cmdline has a control character (%q): a kernel's command line is one line", c)
		}
	}
	return nil
}

func checkDisks(disks []*blixardv1.Disk) error {
	seen := map[string]bool{}
	for _, disk := range disks {
		if err := storage.CheckDisk(disk); err != nil {
			return err
		}
		if seen[disk.Name] {
			return fmt.Errorf("two disks have the name %s", disk.Name)
		}
		seen[disk.Name] = true
	}
	return nil
}

// BuildVM rejects a file that is not a kernel, because a guest would hang on it.
func (m images) BuildVM(ctx context.Context, a *logv1.Assignment, _ io.Writer) (*logv1.Runner, error) {
	return nil, m.checkKernel(ctx, a.Spec.GetBoot().Kernel.Digest)
}

func (m images) checkKernel(ctx context.Context, digest string) error {
	f, err := m.store.Open(ctx, digest)
	if err != nil {
		return err
	}
	defer f.Close()

	head := make([]byte, abi.KernelHead)
	_, err = io.ReadFull(f, head)
	isShort := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF)
	if err != nil && !isShort {
		return err
	}

	if !abi.IsKernel(head) {
		return fmt.Errorf("the file %.12s is not a Linux kernel: it is neither a bzImage (vmlinuz) nor an ELF file (vmlinux)", digest)
	}
	return nil
}

// defaultMemoryMiB is the memory of a VM whose spec sets none.
const defaultMemoryMiB = 512

// prepareBoot creates the disks, opens the volumes, and resolves the other resources of one start.
func (m images) prepareBoot(ctx context.Context, dir driver.Dir, assignment *logv1.Assignment, instance shim.Instance) (driver.Boot, error) {
	image := assignment.GetSpec().GetBoot()
	boot := driver.Boot{
		Q35:        driver.UsesQ35(assignment.Spec),
		CPUModel:   assignment.Spec.CpuModel,
		Name:       assignment.Name,
		Instance:   instance,
		VCPUs:      max(assignment.Spec.Vcpus, 1),
		MemoryMiB:  assignment.Spec.MemoryMiB(),
		Image:      image,
		Devices:    addressesOf(assignment.GetDevices()),
		Dir:        dir,
		Assignment: assignment,
	}
	if boot.MemoryMiB == 0 {
		boot.MemoryMiB = defaultMemoryMiB
	}

	var err error
	boot.Kernel, err = m.store.Path(ctx, image.Kernel.Digest)
	if err != nil {
		return driver.Boot{}, err
	}
	if image.Initrd != nil {
		boot.Initrd, err = m.store.Path(ctx, image.Initrd.Digest)
		if err != nil {
			return driver.Boot{}, err
		}
	}

	boot.Disks, err = m.prepareDisks(ctx, dir.State, assignment, instance.UID)
	if err != nil {
		return driver.Boot{}, err
	}
	boot.Shares, err = m.virtiofsd.prepareShares(dir, assignment.Spec.Shares)
	if err != nil {
		return driver.Boot{}, err
	}
	return boot, nil
}

// prepareDisks creates and opens the disks of a VM, and returns them in the guest's order: those of the spec, and then
// the named volumes.
func (m images) prepareDisks(ctx context.Context, state string, assignment *logv1.Assignment, uid string) ([]storage.Disk, error) {
	opened, err := m.openVolumes(ctx, assignment, uid)
	if err != nil {
		return nil, err
	}

	var disks []storage.Disk
	image := assignment.Spec.GetBoot()
	for _, wanted := range image.Disks {
		disk := storage.Disk{Name: wanted.Name, ReadOnly: true}
		if wanted.ReadOnly {
			disk.Path, err = m.prepareReadOnlyDisk(ctx, state, image, wanted)
			if err != nil {
				return nil, storage.WrapDiskFull(fmt.Errorf("create the disk %s: %w", wanted.Name, err), storage.ErrDiskFull)
			}
		} else {
			disk = opened[indexOfOwnVolume(assignment, wanted)]
		}

		info, err := os.Stat(disk.Path)
		if err != nil {
			return nil, err
		}
		disk.Bytes = info.Size()
		disk.BytesPerSecond = wanted.Limit.GetBytesPerSecond()
		disk.OpsPerSecond = wanted.Limit.GetOpsPerSecond()
		disks = append(disks, disk)
	}

	for i, mount := range assignment.Volumes {
		if !isOwn(mount) {
			disks = append(disks, opened[i])
		}
	}
	return disks, nil
}

// indexOfOwnVolume returns the position of a writable disk in the volumes of an assignment, or -1.
func indexOfOwnVolume(a *logv1.Assignment, d *blixardv1.Disk) int {
	return slices.IndexFunc(a.Volumes, func(m *logv1.VolumeConfig) bool { return isOwn(m) && m.Disk == d.Name })
}

// openVolumes returns a disk for each volume of an assignment.
func (m images) openVolumes(ctx context.Context, assignment *logv1.Assignment, uid string) ([]storage.Disk, error) {
	if err := m.createOwnVolumes(ctx, assignment); err != nil {
		return nil, err
	}
	if err := m.volumes.AwaitBlockServers(ctx, assignment.Volumes); err != nil {
		return nil, err
	}

	if assignment.GetMigration().GetRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET {
		return m.volumes.AcquireIncoming(uid, assignment.Volumes)
	}
	return m.volumes.Acquire(uid, assignment.Volumes)
}

// createOwnVolumes creates the writable disks of a spec that have never existed.
func (m images) createOwnVolumes(ctx context.Context, assignment *logv1.Assignment) error {
	image := assignment.Spec.GetBoot()
	for _, disk := range image.Disks {
		if disk.ReadOnly {
			continue
		}
		i := indexOfOwnVolume(assignment, disk)
		if i < 0 {
			return fmt.Errorf("the cluster has sent no volume for the disk %s", disk.Name)
		}

		desired := assignment.Volumes[i].Volume
		fill := storage.FillBlank(ctx, desired)
		if disk.Source != nil {
			fill = storage.FillDisk(ctx, m.store, disk)
		}
		if err := m.volumes.Create(desired, fill); err != nil {
			return err
		}
	}
	return nil
}

// prepareReadOnlyDisk returns the path of a read-only disk: the artifact itself, or a copy in the VM's directory.
func (m images) prepareReadOnlyDisk(ctx context.Context, state string, image *blixardv1.BootImage, disk *blixardv1.Disk) (string, error) {
	if slices.Contains(bootspec.SharedDisks(image), disk) {
		return m.store.Path(ctx, disk.Source.Digest)
	}
	return storage.DiskPath(state, disk.Name), storage.CreateReadOnlyDisk(ctx, m.store, state, disk)
}
