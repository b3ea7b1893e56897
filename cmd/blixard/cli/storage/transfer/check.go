package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// The results of a check that has finished.
var (
	ErrDamaged      = errors.New("the file system is damaged")
	ErrNoFileSystem = errors.New("no ext4 file system was found")
)

// Checker runs e2fsck in temporary VMs. Only Client must be set.
type Checker struct {
	Client *cmdclient.Client
	image  *blixardv1.Image
}

// Check checks the file systems of a named volume, and changes nothing. log gets the output of e2fsck, which the guest controls.
// The error may be ErrDamaged or ErrNoFileSystem.
func (c *Checker) Check(volume *blixardv1.Volume, log io.Writer) error {
	return c.run(volume, abi.CheckVolume, log)
}

// Repair is Check, after e2fsck has corrected all that it can.
func (c *Checker) Repair(volume *blixardv1.Volume, log io.Writer) error {
	return c.run(volume, abi.RepairVolume, log)
}

func (c *Checker) run(volume *blixardv1.Volume, action string, log io.Writer) error {
	if err := c.importImage(); err != nil {
		return err
	}

	// e2fsck needs about 1 GiB for each TiB, and a check keeps the content of the journal in memory.
	const (
		baseMiB = 384
		maxMiB  = 4096
	)
	spec := specFor(c.image, volume.Name, action)
	spec.MemoryBytes = min(baseMiB+volume.Spec.SizeBytes>>29, maxMiB) * blixardv1.MiB
	spec.Template = blixardv1.TemplateUse_TEMPLATE_USE_OFF // the disks of a template have no names
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: volume.Name, Disk: abi.CheckedDisk, ReadOnly: action == abi.CheckVolume}}

	return withSpec(c.Client, volume.Name, spec, func(_ context.Context, a *agent) error {
		a.warnings = log
		code, reason, err := a.awaitResult()
		switch {
		case err != nil || code == 0:
			return err
		case code == abi.ExitVolumeDamaged:
			return ErrDamaged
		case code == abi.ExitNoFileSystem:
			return ErrNoFileSystem
		}
		return explain("cannot check the file system", fmt.Errorf("%s (code %d)", reason, code))
	})
}

func (c *Checker) importImage() error {
	if c.image != nil {
		return nil
	}
	resume := c.Client.SuspendTimeout()
	defer resume()

	checker, err := c.Client.API.Volume.GetCheckerImage(c.Client.Context(), &blixardv1.GetCheckerImageRequest{})
	if err != nil {
		return err
	}
	imported, err := draft.ImportImage(c.Client, &blixardv1.ImportImageHeader{}, bytes.NewReader(checker.Archive), 0)
	if err != nil {
		return err
	}
	c.image = imported.Images[0]
	return nil
}

// WithCopy calls use with a named volume that has the content of a disk VM/DISK, because no other VM can attach that disk.
// The volume is purged after use, unless use has deleted it. If the command is killed, the volume ends with the session,
// but not after a Repair: a volume that any VM could write is permanent.
func WithCopy(cli *cmdclient.Client, disk string, session uint64, use func(*blixardv1.Volume) error) error {
	project, err := vm.TemporaryProject(cli)
	if err != nil {
		return err
	}
	options := &blixardv1.WriteVolumeOptions{Name: fmt.Sprintf("check%d", session), Session: session, Project: project}
	volume, err := copyDisk(cli, disk, options)
	if err != nil {
		return err
	}

	const purge = true
	defer func() { _ = vm.DeleteTemporaryVolume(cli, volume, purge) }()
	return use(volume)
}

func copyDisk(cli *cmdclient.Client, disk string, options *blixardv1.WriteVolumeOptions) (*blixardv1.Volume, error) {
	resume := cli.SuspendTimeout()
	defer resume()
	ctx, cancel := context.WithCancel(cli.Context())
	defer cancel()

	vmName, diskName, _ := strings.Cut(disk, "/")
	from, err := cli.API.Disk.ReadDisk(ctx, &blixardv1.ReadDiskRequest{Vm: vmName, Disk: diskName})
	if err != nil {
		return nil, err
	}
	defer from.Close()
	to, err := cli.API.Disk.WriteVolume(ctx)
	if err != nil {
		return nil, err
	}

	progress := cli.NewProgress()
	defer progress.Clear()
	var copiedBytes uint64
	for from.Receive() {
		data := from.Msg().Data
		if data == nil { // a heartbeat
			continue
		}
		if to.Send(&blixardv1.WriteVolumeRequest{Options: options, Data: data}) != nil {
			return to.CloseAndReceive() // which returns the cause
		}

		options = nil
		copiedBytes += uint64(len(data.GetChunk().GetData()))
		progress.Set("copying %s for the check: %s", disk, output.Bytes(copiedBytes))
	}
	if err := from.Err(); err != nil {
		return nil, err
	}
	return to.CloseAndReceive()
}
