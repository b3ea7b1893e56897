package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// A backup with memory is a snapshot in a file, either a temporary snapshot or an existing one. A
// restore uploads it as a temporary snapshot to a compatible host, and clones the VM from that.

// tempSnapshotName returns a name made of a purpose, the name of a VM and the time.
func tempSnapshotName(what, vm string) string {
	s := time.Now().UTC().Format("-20060102-150405")
	name := what + "-" + vm
	return name[:min(len(name), 63-len(s))] + s
}

func (c *VMBackupCmd) backupWithMemory(g *Globals, t *terminal, s *session) error {
	if c.Snapshot != "" {
		return c.saveSnapshot(g, t, s, c.Snapshot)
	}
	return s.withClusterSession(func(id uint64) error {
		name := tempSnapshotName("backup", c.Name)
		if err := s.takeSnapshot(id, name, c.Name); err != nil {
			return c.advisePause(s, err)
		}
		return c.saveSnapshot(g, t, s, name)
	})
}

func (c *VMBackupCmd) saveSnapshot(g *Globals, t *terminal, s *session, name string) error {
	f, err := createFile(c.File)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := s.backupSnapshot(name, c.Name, f.File); err != nil {
		return err
	}
	head, err := commitBackup(f)
	if err != nil {
		return err
	}
	if g.Output == "json" || g.Output == "yaml" {
		return s.printResult(g, head, nil)
	}
	m := head.GetMemory()
	fmt.Fprintf(t.out, "%s contains VM %s with its memory and %s.\n", c.File, head.GetName(), countText(len(head.GetDisks()), "disk"))
	fmt.Fprintf(t.out, "It can only be restored with its memory by %s %s, on %s.\n", hypervisor.NameOf(logv1.Hypervisor(m.GetHypervisor())), m.GetHypervisorVersion(), m.GetMachine())
	return nil
}

// advisePause adds the advice to use --pause if a snapshot was refused for a VM that boots from an
// image.
func (c *VMBackupCmd) advisePause(s *session, err error) error {
	f := *failure.AsFailure(err)
	if connect.CodeOf(err) != connect.CodeFailedPrecondition || f.Next != "" {
		return err
	}
	vm, gone := s.getVM(c.Name)
	if gone != nil || vm.GetEffectiveSpec().GetBoot() == nil || vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_DELETED {
		return err
	}
	f.Next = fmt.Sprintf("'blixard vm backup --pause %s %s' copies the disks and volumes, without the memory", c.Name, c.File)
	return &f
}

func (s *session) takeSnapshot(session uint64, name, vm string) error {
	return s.runChange(func(request string) error {
		r, err := s.API.Snapshot.CreateSnapshot(s.ctx, &blixardv1.CreateSnapshotRequest{RequestId: request, Name: name, Vm: vm, Session: session})
		if err != nil {
			return err
		}
		p, err := awaitChange(s, s.snapshotWait(r, "backup", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_CREATING))
		if err == nil && p.GetStatus().GetPhase() != blixardv1.SnapshotPhase_SNAPSHOT_PHASE_READY {
			err = &failure.Failure{Code: failure.ExitError, What: "the snapshot of VM " + vm + " failed", Why: cmp.Or(p.GetStatus().GetMessage(), "the snapshot was deleted"), Next: "see 'blixard vm get " + vm + "', and try again"}
		}
		return err
	})
}

func (s *session) backupSnapshot(name, vm string, to *os.File) error {
	status, err := s.API.Cluster.GetCluster(s.ctx, &blixardv1.GetClusterRequest{})
	if err != nil {
		return err
	}
	stream, err := s.API.Snapshot.ReadSnapshot(s.ctx, &blixardv1.ReadSnapshotRequest{Name: name})
	if err != nil {
		return err
	}
	defer stream.Close()
	if !stream.Receive() {
		return cmp.Or(stream.Err(), error(errVMBackup))
	}
	snapshot := stream.Msg().GetSnapshot()
	p, st := snapshot.GetSpec(), snapshot.GetStatus()
	if p.GetVm() != vm {
		return &failure.Failure{Code: failure.ExitUsage, What: fmt.Sprintf("the snapshot %s belongs to the VM %s", name, p.GetVm()), Next: "'blixard snapshot list " + vm + "' shows the snapshots of " + vm}
	}
	original, err := s.vmOfSnapshot(snapshot)
	if err != nil {
		return err
	}
	image := p.GetVmSpec().GetBoot()
	h := &blixardv1.VMBackup{
		Name: vm, Uid: p.GetVmUid(), ClusterId: status.GetId(), Spec: p.GetVmSpec(), CreateTime: timestamppb.Now(), Version: versionText(),
		Labels: original.GetLabels(), Annotations: original.GetAnnotations(),
		Memory: &blixardv1.VMBackupMemory{Hypervisor: st.GetHypervisor(), HypervisorVersion: st.GetHypervisorVersion(), Machine: st.GetMachine(), SizeBytes: st.GetSizeBytes()},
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
	need := st.GetSizeBytes()
	for _, a := range h.Images {
		need += a.GetSizeBytes()
	}
	if err := checkFreeSpace(to, need); err != nil {
		return err
	}
	w, err := newBackupWriter(to, h)
	if err != nil {
		return err
	}
	for _, a := range h.Images {
		if err := s.backupImage(a, w); err != nil {
			return err
		}
	}
	if err := copyDiskStream(stream, w.writeFilePart); err != nil {
		return err
	}
	return w.writeTrailer()
}

// checkFreeSpace returns an error if the file system of f has less than need bytes free.
func checkFreeSpace(f *os.File, need uint64) error {
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &st); err != nil {
		return err
	}
	if free := st.Bavail * uint64(st.Bsize); free < need {
		return &failure.Failure{Code: failure.ExitError, What: "no space for the backup", Why: fmt.Sprintf("the backup needs about %d MiB, and %d MiB are free", need>>20, free>>20), Next: "use a file on another disk"}
	}
	return nil
}

// restoreWithMemory creates a VM that resumes from the memory in a backup. The temporary snapshot is
// deleted once the VM runs.
func (c *VMRestoreCmd) restoreWithMemory(s *session, session uint64, name string, h *blixardv1.VMBackup, b *backupReader) error {
	snapshot := tempSnapshotName("restore", name)
	if err := s.writeSnapshot(session, snapshot, name, c.Host, h, b); err != nil {
		return c.adviseNoMemory(err)
	}
	err := s.changeVMs("restore", []string{name}, nil, func(request, name string) (vmResponse, error) {
		r, err := s.API.Snapshot.CloneSnapshot(s.ctx, &blixardv1.CloneSnapshotRequest{
			RequestId: request, Name: snapshot, Vm: name, Memory: true, Labels: h.GetLabels(), Annotations: h.GetAnnotations()})
		return r, c.adviseNoMemory(err)
	}, untilConditions(vmStarted))
	var f *failure.Failure
	if errors.As(err, &f) && f.Code == failure.ExitError {
		f.Next = fmt.Sprintf("Blixard tries again; 'blixard vm delete %s' and 'blixard vm restore --no-memory %s' boot it from its disks", name, c.File)
	}
	return err
}

// adviseNoMemory adds the advice to use --no-memory to a FailedPrecondition error.
func (c *VMRestoreCmd) adviseNoMemory(err error) error {
	if connect.CodeOf(err) != connect.CodeFailedPrecondition {
		return err
	}
	f := *failure.AsFailure(err)
	f.Next = "'blixard vm restore --no-memory " + c.File + "' boots the VM from its disks, on any suitable host"
	return &f
}

func (s *session) writeSnapshot(session uint64, name, vm, host string, h *blixardv1.VMBackup, b *backupReader) error {
	m := h.GetMemory()
	opts := &blixardv1.WriteSnapshotOptions{
		Name: name, Node: host, Session: session, Vm: vm, VmSpec: h.GetSpec(),
		Hypervisor: m.GetHypervisor(), HypervisorVersion: m.GetHypervisorVersion(), Machine: m.GetMachine(),
	}
	stream, err := s.API.Snapshot.WriteSnapshot(s.ctx)
	if err != nil {
		return err
	}
	for {
		p, err := b.nextPart()
		if errors.Is(err, io.EOF) {
			break
		}
		if err == nil && p.GetFile() == nil {
			err = errVMBackup
		}
		if err != nil {
			return err
		}
		if stream.Send(&blixardv1.WriteSnapshotRequest{Options: opts, Data: p.GetFile()}) != nil {
			break // CloseAndReceive returns the cause
		}
		opts = nil
	}
	_, err = stream.CloseAndReceive()
	return err
}
