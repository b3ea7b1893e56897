package vm

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/version"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// A backup with memory is a snapshot in a file, either a temporary snapshot or an existing one. A
// restore uploads it as a temporary snapshot to a compatible host, and clones the VM from that.

// tempSnapshotName returns a name made of a purpose, the name of a VM and the time.
func tempSnapshotName(what, vm string) string {
	suffix := time.Now().UTC().Format("-20060102-150405")
	name := what + "-" + vm
	return name[:min(len(name), vmspec.MaxName-len(suffix))] + suffix
}

func (c *backupCmd) backupWithMemory(s *session.Session) error {
	if c.Snapshot != "" {
		return c.saveSnapshot(s, c.Snapshot)
	}

	vm, err := s.GetVM(c.Name)
	if err != nil {
		return err
	}
	if err := c.checkFitsFile(s, vm.GetEffectiveSpec()); err != nil {
		return err
	}

	return s.WithClusterSession(func(id uint64) error {
		name := tempSnapshotName("backup", c.Name)
		if err := takeSnapshot(s, id, name, c.Name); err != nil {
			return c.adviseDisksOnly(s, err)
		}
		return c.saveSnapshot(s, name)
	})
}

// checkFitsFile returns an error if 'vm restore' could not use a snapshot of a VM with a spec.
func (c *backupCmd) checkFitsFile(s *session.Session, spec *blixardv1.VMSpec) error {
	f := failure.Failure{Code: failure.ExitConflict, What: "VM " + c.Name + " cannot be backed up with its memory"}
	switch {
	case spec.GetBoot() == nil:
		f.Why = "the VM does not boot from an image"
	case len(spec.Volumes) > 0:
		f.Why = "the VM uses volumes, which a backup with memory does not contain"
	default:
		return nil
	}

	f.Next = c.disksOnlyAdvice(s)
	return &f
}

// adviseDisksOnly adds the advice to omit the memory if a snapshot was refused.
func (c *backupCmd) adviseDisksOnly(s *session.Session, err error) error {
	f := *failure.AsFailure(err)
	if connect.CodeOf(err) != connect.CodeFailedPrecondition || f.Next != "" {
		return err
	}
	f.Next = c.disksOnlyAdvice(s)
	return &f
}

// disksOnlyAdvice returns the advice to omit the memory, or "" if such a backup is not possible either.
func (c *backupCmd) disksOnlyAdvice(s *session.Session) string {
	vm, err := s.GetVM(c.Name)
	if err != nil {
		return ""
	}
	if vm.GetEffectiveSpec().GetBoot() == nil || vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_DELETED {
		return ""
	}

	pause := "--pause "
	if vm.GetStatus().GetHypervisor() == blixardv1.Hypervisor_HYPERVISOR_QEMU {
		pause = ""
	}
	return fmt.Sprintf("'blixard vm backup %s%s %s' copies the disks and volumes, without the memory", pause, c.Name, c.File)
}

// takeSnapshot creates a snapshot that ends with a cluster session, and waits until it is ready.
func takeSnapshot(s *session.Session, sessionID uint64, name, vm string) error {
	return s.RunChange(func(requestID string) error {
		request := &blixardv1.CreateSnapshotRequest{RequestId: requestID, Name: name, Vm: vm, Session: sessionID}
		created, err := s.API.Snapshot.CreateSnapshot(s.Context(), request)
		if err != nil {
			return err
		}

		snapshot, err := s.SnapshotWait(created, "backup", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_CREATING).Await(s)
		if err != nil {
			return err
		}
		if snapshot.GetStatus().GetPhase() != blixardv1.SnapshotPhase_SNAPSHOT_PHASE_READY {
			return &failure.Failure{
				Code: failure.ExitError,
				What: "the snapshot of VM " + vm + " failed",
				Why:  cmp.Or(snapshot.GetStatus().GetMessage(), "the snapshot was deleted"),
				Next: "see 'blixard vm get " + vm + "', and try again",
			}
		}
		return nil
	})
}

// saveSnapshot writes a snapshot of the VM to the file.
func (c *backupCmd) saveSnapshot(s *session.Session, name string) error {
	cluster, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{Brief: true})
	if err != nil {
		return err
	}
	stream, err := s.API.Snapshot.ReadSnapshot(s.Context(), &blixardv1.ReadSnapshotRequest{Name: name})
	if err != nil {
		return err
	}
	defer stream.Close()

	// The first message describes the snapshot, and the others have its files.
	first, err := receiveFirst(stream)
	if err != nil {
		return err
	}
	snapshot := first.GetSnapshot()
	if err := c.checkSnapshot(s, name, snapshot); err != nil {
		return err
	}
	header, err := describeSnapshot(s, cluster.GetId(), snapshot)
	if err != nil {
		return err
	}

	memory := header.Memory
	neededBytes := memory.SizeBytes
	for _, image := range header.Images {
		neededBytes += image.GetSizeBytes()
	}
	err = backupfile.WriteVM(s.Context(), c.File, s.Out, header, neededBytes, func(w *backupfile.Writer) error {
		if err := backupImages(s, header, w); err != nil {
			return err
		}
		return copyDiskStream(stream, w.WriteFilePart)
	})
	if err != nil {
		return err
	}

	content := "its memory and " + output.Count(len(header.Disks), "disk")
	note := fmt.Sprintf("The VM can only be restored with its memory by %s %s, on %s.",
		resource.HypervisorName(memory.Hypervisor), memory.HypervisorVersion, memory.Machine)
	return c.printResult(s, header, content, note)
}

// checkSnapshot returns an error unless a snapshot is of the command's VM, and fits in a file.
func (c *backupCmd) checkSnapshot(s *session.Session, name string, snapshot *blixardv1.Snapshot) error {
	if owner := snapshot.GetSpec().GetVm(); owner != c.Name {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: fmt.Sprintf("the snapshot %s belongs to the VM %s", name, owner),
			Next: "'blixard snapshot list " + c.Name + "' shows the snapshots of " + c.Name,
		}
	}
	return c.checkFitsFile(s, snapshot.GetSpec().GetVmSpec())
}

// describeSnapshot returns the header of a backup with memory.
func describeSnapshot(s *session.Session, clusterID string, snapshot *blixardv1.Snapshot) (*blixardv1.VMBackup, error) {
	original, err := vmOfSnapshot(s, snapshot)
	if err != nil {
		return nil, err
	}

	spec := snapshot.GetSpec()
	status := snapshot.GetStatus()
	header := &blixardv1.VMBackup{
		Name:        spec.GetVm(),
		Uid:         spec.GetVmUid(),
		ClusterId:   clusterID,
		Spec:        spec.GetVmSpec(),
		CreateTime:  timestamppb.Now(),
		Version:     version.String(),
		Labels:      original.GetLabels(),
		Annotations: original.GetAnnotations(),
		Memory: &blixardv1.VMBackupMemory{
			Hypervisor:        status.GetHypervisor(),
			HypervisorVersion: status.GetHypervisorVersion(),
			Machine:           status.GetMachine(),
			SizeBytes:         status.GetSizeBytes(),
		},
	}

	boot := header.Spec.GetBoot()
	for _, image := range []*blixardv1.ImageRef{boot.GetKernel(), boot.GetInitrd()} {
		if image != nil {
			header.Images = append(header.Images, image)
		}
	}
	for _, disk := range boot.GetDisks() {
		if disk.GetSource() != nil {
			header.Images = append(header.Images, disk.GetSource())
		}
		if !disk.GetReadOnly() {
			header.Disks = append(header.Disks, &blixardv1.VMBackupDisk{Disk: disk.GetName()})
		}
	}

	// Use the order in which the stream delivers the files.
	slices.SortFunc(header.Disks, func(a, b *blixardv1.VMBackupDisk) int {
		return cmp.Compare(a.Disk+".raw", b.Disk+".raw")
	})
	return header, addImageNames(s, header)
}
