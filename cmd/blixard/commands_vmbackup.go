package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func (c *VMBackupCmd) Run(g *Globals, t *terminal, s *session) error {
	s.extendTimeout(buildTimeout)
	err := c.runBackup(g, t, s)
	if err != nil && s.ctx.Err() != nil { // unlike other changes, a backup ends with its command
		f := &failure.Failure{Code: failure.ExitTimeout, What: fmt.Sprintf("the backup of %s is not done within %s", c.Name, s.timeLimit), Why: "the incomplete file was removed, and the VM is unchanged", Next: "increase --timeout"}
		if errors.Is(s.ctx.Err(), context.Canceled) {
			f.Code, f.What, f.Next = failure.ExitInterrupted, "the backup of "+c.Name+" was interrupted", ""
		}
		return f
	}
	return err
}

func (c *VMBackupCmd) runBackup(g *Globals, t *terminal, s *session) error {
	if c.Memory || c.Snapshot != "" {
		return c.backupWithMemory(g, t, s)
	}
	vm, err := s.getQuiescedVM(c.Name)
	if errors.Is(err, errVMRunning) && c.Pause {
		return s.withClusterSession(func(id uint64) error {
			if err := s.pauseFor(c.Name, id); err != nil {
				return err
			}
			vm, err := s.getQuiescedVM(c.Name) // now with the spec that the paused guest runs
			if err != nil {
				return err
			}
			return c.backupDisks(g, t, s, vm)
		})
	}
	if err != nil {
		return err
	}
	return c.backupDisks(g, t, s, vm)
}

// backupDisks backs up a stopped or paused VM, and fails if the VM ran or changed during the copy.
func (c *VMBackupCmd) backupDisks(g *Globals, t *terminal, s *session, vm *blixardv1.VM) error {
	image := vm.GetEffectiveSpec().GetBoot()
	if image == nil {
		return &failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("VM %s cannot be backed up", c.Name), Why: "the VM does not boot from an image", Next: "copy its data from inside the VM"}
	}
	f, err := createFile(c.File)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := s.backupVM(vm, f); err != nil {
		return err
	}
	now, err := s.getQuiescedVM(c.Name)
	if err != nil || now.GetUid() != vm.GetUid() || now.GetStatus().GetStartCount() != vm.GetStatus().GetStartCount() ||
		now.GetGeneration() != vm.GetGeneration() || now.GetPauseRevision() != vm.GetPauseRevision() {
		return errors.Join(&failure.Failure{Code: failure.ExitConflict, What: "the backup failed", Why: "the VM was started, resumed or changed while its disks were copied", Next: "run the command again"}, err)
	}
	head, err := commitBackup(f)
	if err != nil {
		return err
	}
	if g.Output == "json" || g.Output == "yaml" {
		return s.printResult(g, head, nil)
	}
	fmt.Fprintf(t.out, "%s contains VM %s with %s.\n", c.File, head.GetName(), countText(len(head.GetDisks()), "disk"))
	if head.GetPaused() {
		fmt.Fprintln(t.out, "The VM was paused: the disks in the backup are in the same state as after a power failure.")
	}
	return nil
}

// commitBackup verifies a backup by reading all of it, and then gives the file its final name.
func commitBackup(f *newFile) (*blixardv1.VMBackup, error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	head, err := checkVMBackup(f)
	if err == nil {
		err = f.commit()
	}
	return head, err
}

var errVMRunning = errors.New("it runs")

// getQuiescedVM returns a VM if it is stopped or paused, and otherwise an error that wraps
// errVMRunning. A paused VM is returned with the spec it was started with, because an update may
// have changed the disks.
func (s *session) getQuiescedVM(name string) (*blixardv1.VM, error) {
	vm, err := s.getVM(name)
	if err != nil {
		return nil, err
	}
	switch p := vm.GetStatus().GetPhase(); {
	case p == blixardv1.VMPhase_VM_PHASE_STOPPED && !shouldRun(vm):
		return vm, nil
	case p == blixardv1.VMPhase_VM_PHASE_PAUSED && shouldPause(vm):
		runs := vm.GetStatus().GetGeneration()
		if runs == vm.GetGeneration() {
			return vm, nil
		}
		r, err := s.API.VM.ListVMGenerations(s.ctx, &blixardv1.ListVMGenerationsRequest{Name: name})
		if err != nil {
			return nil, err
		}
		for _, g := range r.GetGenerations() {
			if g.GetGeneration() == runs {
				vm.EffectiveSpec = g.EffectiveSpec
				return vm, nil
			}
		}
		return nil, &failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("VM %s cannot be backed up", name),
			Why: "it runs with a spec that is no longer in its history, and may write other disks than its newest spec names", Next: "blixard vm restart " + name}
	}
	return nil, errors.Join(&failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("VM %s is %s", name, phaseText(vm)),
		Why:  "a copy of disks that the VM writes to would be inconsistent",
		Next: fmt.Sprintf("blixard vm stop %s, or use --pause to pause the VM during the copy", name)}, errVMRunning)
}

// pauseFor pauses a VM for as long as a session lasts, and waits until it is paused.
func (s *session) pauseFor(name string, id uint64) error {
	return s.runChange(func(request string) error {
		r, err := s.API.VM.PauseVM(s.ctx, &blixardv1.PauseVMRequest{RequestId: request, Name: name, Session: id})
		if err == nil {
			_, err = s.awaitVM("pause", r, vmPaused)
		}
		return err
	})
}

func (s *session) backupVM(vm *blixardv1.VM, to io.Writer) error {
	status, err := s.API.Cluster.GetCluster(s.ctx, &blixardv1.GetClusterRequest{})
	if err != nil {
		return err
	}
	image := vm.GetEffectiveSpec().GetBoot()
	h := &blixardv1.VMBackup{
		Name: vm.GetName(), Uid: vm.GetUid(), ClusterId: status.GetId(), Spec: vm.GetEffectiveSpec(), CreateTime: timestamppb.Now(),
		Version: versionText(), Images: []*blixardv1.ImageRef{image.GetKernel()}, Paused: shouldPause(vm),
		Labels: vm.GetLabels(), Annotations: vm.GetAnnotations(),
	}
	if image.GetInitrd() != nil {
		h.Images = append(h.Images, image.GetInitrd())
	}
	var reads []*blixardv1.ReadDiskRequest
	for _, d := range image.GetDisks() {
		if image.GetProgram() != nil && d.GetName() == bootspec.RootDisk { // the VM has no copy of its container image
			h.Images = append(h.Images, d.GetSource())
			continue
		}
		h.Disks = append(h.Disks, &blixardv1.VMBackupDisk{Disk: d.GetName()})
		reads = append(reads, &blixardv1.ReadDiskRequest{Vm: vm.GetName(), Disk: d.GetName()})
	}
	for _, m := range vm.GetEffectiveSpec().GetVolumes() {
		h.Disks = append(h.Disks, &blixardv1.VMBackupDisk{Disk: m.GetDisk(), Volume: m.GetVolume()})
		reads = append(reads, &blixardv1.ReadDiskRequest{Volume: m.GetVolume()})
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
	for i, r := range reads {
		if err := s.readDisk(r, w); err != nil {
			return fmt.Errorf("disk %s: %w", h.Disks[i].GetDisk(), err)
		}
	}
	return w.writeTrailer()
}

func (s *session) backupImage(a *blixardv1.ImageRef, w *backupWriter) error {
	stream, err := s.API.Image.DownloadImage(s.ctx, &blixardv1.DownloadImageRequest{Name: a.GetDigest()})
	if err != nil {
		return err
	}
	defer stream.Close()
	n := uint64(0)
	for stream.Receive() {
		b := stream.Msg().GetData()
		n += uint64(len(b))
		if err := w.writeMessage(&blixardv1.VMBackupPart{Part: &blixardv1.VMBackupPart_Image{Image: b}}); err != nil {
			return err
		}
	}
	if err := stream.Err(); err != nil {
		return err
	}
	if n != a.GetSizeBytes() {
		return fmt.Errorf("received %d bytes of %s, expected %d", n, a.GetDigest(), a.GetSizeBytes())
	}
	return nil
}

func (s *session) readDisk(r *blixardv1.ReadDiskRequest, w *backupWriter) error {
	stream, err := s.API.Disk.ReadDisk(s.ctx, r)
	if err != nil {
		return err
	}
	defer stream.Close()
	return copyDiskStream(stream, w.writeDiskPart)
}

// copyDiskStream passes each part of a disk or snapshot stream to write, and fails if the end marker
// is missing.
func copyDiskStream[T any, P interface {
	*T
	GetData() *blixardv1.DiskData
}](stream *connect.ServerStreamForClient[T], write func(*blixardv1.DiskData) error) error {
	ended := false
	for stream.Receive() {
		p := P(stream.Msg()).GetData()
		if p.GetPart() == nil {
			continue
		}
		ended = p.GetEnd() != nil
		if err := write(p); err != nil {
			return err
		}
	}
	if err := stream.Err(); err != nil {
		return err
	}
	if !ended {
		return errors.New("the data ended too early")
	}
	return nil
}

func (c *VMRestoreCmd) Run(s *session) error {
	f, err := os.Open(c.File)
	if err != nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot read the backup", Why: err.Error(), Next: "use a file written by 'blixard vm backup'"}
	}
	defer f.Close()
	head, err := checkVMBackup(f)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot restore " + c.File, Why: err.Error(), Next: "use a complete file written by 'blixard vm backup'"}
	}
	s.extendTimeout(buildTimeout)
	return s.withClusterSession(func(id uint64) error { return c.runRestore(s, id, head, f) })
}

func (c *VMRestoreCmd) runRestore(s *session, id uint64, head *blixardv1.VMBackup, f io.Reader) error {
	name := cmp.Or(c.Name, head.GetName())
	b, err := newBackupReader(f)
	if err != nil {
		return err
	}
	for _, a := range head.GetImages() {
		if err := s.restoreImage(a, b); err != nil {
			return err
		}
	}
	if head.GetMemory() != nil && c.Memory {
		return c.restoreWithMemory(s, id, name, head, b)
	}
	spec, volumes := restoredSpec(name, head)
	host := c.Host
	for i, v := range volumes {
		is, err := s.writeDisk(id, v, head.GetDisks()[i].GetDisk(), host, spec, b)
		if err != nil {
			return err
		}
		host = is.GetStatus().GetNode()
	}
	return s.changeVMs("restore", []string{name}, nil, func(request, name string) (vmResponse, error) {
		return s.API.VM.CreateVM(s.ctx, &blixardv1.CreateVMRequest{
			RequestId: request, Name: name, Labels: head.GetLabels(), Annotations: head.GetAnnotations(), Spec: spec})
	}, untilConditions(vmStarted))
}

// restoredSpec returns the spec of a restored VM, in which the saved disks are volumes, and the
// names of these volumes.
func restoredSpec(name string, h *blixardv1.VMBackup) (*blixardv1.VMSpec, []string) {
	spec := proto.CloneOf(h.GetSpec())
	readOnly, mountPoints := map[string]bool{}, map[string]string{}
	for _, d := range spec.GetBoot().GetDisks() {
		readOnly[d.GetName()] = d.GetReadOnly()
	}
	for _, m := range spec.GetVolumes() {
		readOnly[m.GetDisk()], mountPoints[m.GetDisk()] = m.GetReadOnly(), m.GetMountPoint()
	}
	if i := spec.GetBoot(); i != nil {
		i.Disks = slices.DeleteFunc(i.Disks, func(d *blixardv1.Disk) bool {
			return slices.ContainsFunc(h.GetDisks(), func(b *blixardv1.VMBackupDisk) bool { return b.GetDisk() == d.GetName() })
		})
	}
	spec.Volumes = nil
	var names []string
	for _, d := range h.GetDisks() {
		v := name[:min(len(name), 42)] + "-" + d.GetDisk()
		spec.Volumes = append(spec.Volumes, &blixardv1.VolumeMount{Volume: v, Disk: d.GetDisk(), ReadOnly: readOnly[d.GetDisk()], MountPoint: mountPoints[d.GetDisk()]})
		names = append(names, v)
	}
	if len(names) > 0 {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return spec, names
}

// restoreImage uploads the next image of a backup.
func (s *session) restoreImage(a *blixardv1.ImageRef, b *backupReader) error {
	f, err := scratchFile()
	if err != nil {
		return err
	}
	defer f.Close()
	for n := uint64(0); n < a.GetSizeBytes(); {
		p, err := b.nextPart()
		if err != nil {
			return err
		}
		if _, err := f.Write(p.GetImage()); err != nil || len(p.GetImage()) == 0 {
			return errors.Join(err, errVMBackup)
		}
		n += uint64(len(p.GetImage()))
	}
	_, err = s.Upload(s.ctx, &blixardv1.UploadImageHeader{Digest: a.GetDigest(), SizeBytes: a.GetSizeBytes()}, f)
	return err
}

// writeDisk creates a volume from the next disk of a backup.
func (s *session) writeDisk(session uint64, name, disk, host string, beside *blixardv1.VMSpec, b *backupReader) (*blixardv1.Volume, error) {
	opts := &blixardv1.WriteVolumeOptions{Name: name, Node: host, VmSpec: beside, Session: session}
	stream, err := s.API.Disk.WriteVolume(s.ctx)
	if err != nil {
		return nil, err
	}
	for ended := false; !ended; {
		data, err := b.nextDiskPart(disk)
		if err != nil {
			return nil, err
		}
		ended = data.GetEnd() != nil
		if stream.Send(&blixardv1.WriteVolumeRequest{Options: opts, Data: data}) != nil {
			break // CloseAndReceive returns the cause
		}
		opts = nil
	}
	r, err := stream.CloseAndReceive()
	if err != nil {
		return nil, err
	}
	return r, nil
}
