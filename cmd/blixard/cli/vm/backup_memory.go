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
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// A backup with memory is a snapshot in a file, either a temporary snapshot or an existing one. A
// restore uploads it as a temporary snapshot to a compatible host, and clones the VM from that.

// tempSnapshotName returns a name made of a purpose, the name of a VM and the time.
func tempSnapshotName(what, vm string) string {
	s := time.Now().UTC().Format("-20060102-150405")
	name := what + "-" + vm
	return name[:min(len(name), 63-len(s))] + s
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
	if err != nil || vm.GetEffectiveSpec().GetBoot() == nil || vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_DELETED {
		return ""
	}

	pause := "--pause "
	if vm.GetStatus().GetHypervisor() == blixardv1.Hypervisor_HYPERVISOR_QEMU {
		pause = ""
	}
	return fmt.Sprintf("'blixard vm backup %s%s %s' copies the disks and volumes, without the memory", pause, c.Name, c.File)
}

func takeSnapshot(s *session.Session, sessionID uint64, name, vm string) error {
	return s.RunChange(func(request string) error {
		r, err := s.API.Snapshot.CreateSnapshot(s.Context(), &blixardv1.CreateSnapshotRequest{RequestId: request, Name: name, Vm: vm, Session: sessionID})
		if err != nil {
			return err
		}
		p, err := s.SnapshotWait(r, "backup", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_CREATING).Await(s)
		if err == nil && p.GetStatus().GetPhase() != blixardv1.SnapshotPhase_SNAPSHOT_PHASE_READY {
			err = &failure.Failure{
				Code: failure.ExitError,
				What: "the snapshot of VM " + vm + " failed",
				Why:  cmp.Or(p.GetStatus().GetMessage(), "the snapshot was deleted"),
				Next: "see 'blixard vm get " + vm + "', and try again",
			}
		}
		return err
	})
}

func (c *backupCmd) saveSnapshot(s *session.Session, name string) error {
	vm := c.Name
	status, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{Brief: true})
	if err != nil {
		return err
	}
	stream, err := s.API.Snapshot.ReadSnapshot(s.Context(), &blixardv1.ReadSnapshotRequest{Name: name})
	if err != nil {
		return err
	}
	defer stream.Close()
	if !stream.Receive() {
		return cmp.Or(stream.Err(), backupfile.ErrIncomplete)
	}
	snapshot := stream.Msg().GetSnapshot()
	p := snapshot.GetSpec()
	st := snapshot.GetStatus()
	if p.GetVm() != vm {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: fmt.Sprintf("the snapshot %s belongs to the VM %s", name, p.GetVm()),
			Next: "'blixard snapshot list " + vm + "' shows the snapshots of " + vm,
		}
	}
	if err := c.checkFitsFile(s, p.GetVmSpec()); err != nil {
		return err
	}

	original, err := vmOfSnapshot(s, snapshot)
	if err != nil {
		return err
	}
	image := p.GetVmSpec().GetBoot()
	h := &blixardv1.VMBackup{
		Name: vm, Uid: p.GetVmUid(), ClusterId: status.GetId(), Spec: p.GetVmSpec(), CreateTime: timestamppb.Now(), Version: version.String(),
		Labels: original.GetLabels(), Annotations: original.GetAnnotations(),
		Memory: &blixardv1.VMBackupMemory{Hypervisor: st.GetHypervisor(), HypervisorVersion: st.GetHypervisorVersion(), Machine: st.GetMachine(),
			SizeBytes: st.GetSizeBytes()},
	}
	for _, a := range []*blixardv1.ImageRef{image.GetKernel(), image.GetInitrd()} {
		if a != nil {
			h.Images = append(h.Images, a)
		}
	}
	for _, d := range image.GetDisks() {
		if d.GetSource() != nil {
			h.Images = append(h.Images, d.GetSource())
		}
		if !d.GetReadOnly() {
			h.Disks = append(h.Disks, &blixardv1.VMBackupDisk{Disk: d.GetName()})
		}
	}
	// Use the order in which the stream delivers the files.
	slices.SortFunc(h.Disks, func(a, b *blixardv1.VMBackupDisk) int { return cmp.Compare(a.Disk+".raw", b.Disk+".raw") })
	if err := addImageNames(s, h); err != nil {
		return err
	}
	need := st.GetSizeBytes()
	for _, a := range h.Images {
		need += a.GetSizeBytes()
	}
	err = backupfile.WriteVM(s.Context(), c.File, s.Out, h, need, func(w *backupfile.Writer) error {
		if err := backupImages(s, h, w); err != nil {
			return err
		}
		return copyDiskStream(stream, w.WriteFilePart)
	})
	if err != nil {
		return err
	}
	return c.printResult(s, h, "its memory and "+output.Count(len(h.Disks), "disk"),
		fmt.Sprintf("The VM can only be restored with its memory by %s %s, on %s.",
			resource.HypervisorName(st.GetHypervisor()), st.GetHypervisorVersion(), st.GetMachine()))
}
