package vm

import (
	"context"
	"errors"
	"fmt"
	"io"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/cli/backupfile"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/version"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

type backupCmd struct {
	Name  string `arg:"" help:"Name of the VM. It must be stopped, unless --pause or --memory is set." predictor:"vm"`
	File  string `arg:"" help:"File to write." predictor:"file"`
	Pause bool   `xor:"how" help:"Pause a running VM while its disks are copied."`

	Memory   bool   `xor:"how" help:"Include the memory of a running VM."`
	Snapshot string `xor:"how" placeholder:"NAME" help:"Back up an existing snapshot, including memory." predictor:"snapshot"`
}

func (c *backupCmd) Run(s *session.Session) error {
	s.ExtendTimeout(session.BuildTimeout)
	err := c.runBackup(s)
	if err != nil && s.Context().Err() != nil { // unlike other changes, a backup ends with its command
		f := &failure.Failure{
			Code: failure.ExitTimeout,
			What: fmt.Sprintf("the backup of %s is not done within %s", c.Name, s.TimeLimit()),
			Why:  "the incomplete file was removed, and the VM is unchanged",
			Next: "increase --timeout",
		}
		if errors.Is(s.Context().Err(), context.Canceled) {
			f.Code, f.What, f.Next = failure.ExitInterrupted, "the backup of "+c.Name+" was interrupted", ""
		}
		return f
	}
	return err
}

func (c *backupCmd) runBackup(s *session.Session) error {
	if c.Memory || c.Snapshot != "" {
		return c.backupWithMemory(s)
	}
	vm, err := getQuiescedVM(s, c.Name)
	if errors.Is(err, errVMRunning) && c.Pause {
		return s.WithClusterSession(func(id uint64) error {
			if err := pauseFor(s, c.Name, id); err != nil {
				return err
			}
			vm, err := getQuiescedVM(s, c.Name) // now with the spec that the paused guest runs
			if err != nil {
				return err
			}
			return c.backupDisks(s, vm)
		})
	}
	if err != nil {
		return err
	}
	return c.backupDisks(s, vm)
}

// backupDisks backs up a stopped or paused VM, and fails if the VM ran or changed during the copy.
func (c *backupCmd) backupDisks(s *session.Session, vm *blixardv1.VM) error {
	image := vm.GetEffectiveSpec().GetBoot()
	if image == nil {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: fmt.Sprintf("VM %s cannot be backed up", c.Name),
			Why:  "the VM does not boot from an image",
			Next: "copy its data from inside the VM",
		}
	}
	f, err := backupfile.Create(c.File)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := backupVM(s, vm, f); err != nil {
		return err
	}
	now, err := getQuiescedVM(s, c.Name)
	if err != nil || now.GetUid() != vm.GetUid() || now.GetStatus().GetStartCount() != vm.GetStatus().GetStartCount() ||
		now.GetGeneration() != vm.GetGeneration() || now.GetPauseRevision() != vm.GetPauseRevision() {
		return errors.Join(&failure.Failure{
			Code: failure.ExitConflict,
			What: "the backup failed",
			Why:  "the VM was started, resumed or changed while its disks were copied",
			Next: "run the command again",
		}, err)
	}
	header, err := commitBackup(f)
	if err != nil {
		return err
	}
	if s.Format.IsData() {
		return s.PrintData(header)
	}
	fmt.Fprintf(s.Out, "%s contains VM %s with %s.\n", c.File, header.GetName(), output.Count(len(header.GetDisks()), "disk"))
	if header.GetPaused() {
		fmt.Fprintln(s.Out, "The VM was paused: the disks in the backup are in the same state as after a power failure.")
	}
	return nil
}

// commitBackup verifies a backup by reading all of it, and then gives the file its final name.
func commitBackup(f *backupfile.File) (*blixardv1.VMBackup, error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	header, err := backupfile.VerifyVM(f)
	if err == nil {
		err = f.Commit()
	}
	return header, err
}

var errVMRunning = errors.New("the VM runs")

// getQuiescedVM returns a VM if it is stopped or paused, and otherwise an error that wraps
// errVMRunning. A paused VM is returned with the spec it was started with, because an update may
// have changed the disks.
func getQuiescedVM(s *session.Session, name string) (*blixardv1.VM, error) {
	vm, err := s.GetVM(name)
	if err != nil {
		return nil, err
	}
	switch p := vm.GetStatus().GetPhase(); {
	case p == blixardv1.VMPhase_VM_PHASE_STOPPED && !vmview.ShouldRun(vm):
		return vm, nil
	case p == blixardv1.VMPhase_VM_PHASE_PAUSED && vmview.ShouldPause(vm):
		runs := vm.GetStatus().GetGeneration()
		if runs == vm.GetGeneration() {
			return vm, nil
		}
		r, err := s.API.VM.ListVMGenerations(s.Context(), &blixardv1.ListVMGenerationsRequest{Name: name})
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
			Why:  "the VM runs with a spec that is no longer in its history, and may write other disks than its newest spec names",
			Next: "blixard vm restart " + name}
	}
	return nil, errors.Join(&failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("VM %s is %s", name, vmview.Phase(vm)),
		Why:  "a copy of disks that the VM writes to would be inconsistent",
		Next: fmt.Sprintf("blixard vm stop %s, or use --pause to pause the VM during the copy", name)}, errVMRunning)
}

// pauseFor pauses a VM for as long as a session lasts, and waits until it is paused.
func pauseFor(s *session.Session, name string, id uint64) error {
	return s.RunChange(func(request string) error {
		r, err := s.API.VM.PauseVM(s.Context(), &blixardv1.PauseVMRequest{RequestId: request, Name: name, Session: id})
		if err == nil {
			_, err = s.AwaitVM("pause", r, session.VMPaused)
		}
		return err
	})
}

func backupVM(s *session.Session, vm *blixardv1.VM, to io.Writer) error {
	status, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{})
	if err != nil {
		return err
	}
	image := vm.GetEffectiveSpec().GetBoot()
	h := &blixardv1.VMBackup{
		Name: vm.GetName(), Uid: vm.GetUid(), ClusterId: status.GetId(), Spec: vm.GetEffectiveSpec(), CreateTime: timestamppb.Now(),
		Version: version.String(), Images: []*blixardv1.ImageRef{image.GetKernel()}, Paused: vmview.ShouldPause(vm),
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
	w, err := backupfile.NewWriter(to, h)
	if err != nil {
		return err
	}
	for _, ref := range h.Images {
		if err := backupImage(s, ref, w); err != nil {
			return err
		}
	}
	for i, r := range reads {
		if err := readDisk(s, r, w); err != nil {
			return fmt.Errorf("disk %s: %w", h.Disks[i].GetDisk(), err)
		}
	}
	return w.WriteTrailer()
}

func backupImage(s *session.Session, ref *blixardv1.ImageRef, w *backupfile.Writer) error {
	stream, err := s.API.Image.DownloadImage(s.Context(), &blixardv1.DownloadImageRequest{Name: ref.GetDigest()})
	if err != nil {
		return err
	}
	defer stream.Close()
	n := uint64(0)
	for stream.Receive() {
		b := stream.Msg().GetData()
		n += uint64(len(b))
		if err := w.WriteImagePart(b); err != nil {
			return err
		}
	}
	if err := stream.Err(); err != nil {
		return err
	}
	if n != ref.GetSizeBytes() {
		return fmt.Errorf("received %d bytes of %s, expected %d", n, ref.GetDigest(), ref.GetSizeBytes())
	}
	return nil
}

func readDisk(s *session.Session, r *blixardv1.ReadDiskRequest, w *backupfile.Writer) error {
	stream, err := s.API.Disk.ReadDisk(s.Context(), r)
	if err != nil {
		return err
	}
	defer stream.Close()
	return copyDiskStream(stream, w.WriteDiskPart)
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
