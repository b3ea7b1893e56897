package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/version"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

type backupCmd struct {
	Name  string `arg:"" help:"Name of the VM." predictor:"vm"`
	File  string `arg:"" help:"File to write, or - for standard output." predictor:"file"`
	Pause bool   `xor:"how" help:"Allow a pause during the backup. Only hypervisors other than QEMU need one."`

	Memory   bool   `xor:"how" help:"Include the memory of a running VM."`
	Snapshot string `xor:"how" placeholder:"NAME" help:"Back up an existing snapshot, including memory." predictor:"snapshot"`
}

func (c *backupCmd) Run(s *session.Session) error {
	switch {
	case c.File != backupfile.Standard:
	case output.IsTerminal(s.Out):
		return &failure.Failure{
			Code: failure.ExitUsage, What: "cannot write the backup to a terminal", Why: "a backup is binary data",
			Next: "name a file, or pipe the output to another program",
		}
	case s.Format.IsData():
		return failure.Usagef("-o cannot be used with the file -, because standard output has the backup")
	}
	s.ExtendTimeout(session.BuildTimeout)
	err := c.runBackup(s)
	if err != nil && s.Context().Err() != nil { // unlike other changes, a backup ends with its command
		f := &failure.Failure{
			Code: failure.ExitTimeout,
			What: fmt.Sprintf("the backup of %s is not done within %s", c.Name, s.TimeLimit()),
			Why:  "the incomplete file was removed, and the VM is unchanged",
			Next: "increase --timeout",
		}
		if c.File == backupfile.Standard {
			f.Why = "the output is incomplete, and the VM is unchanged"
		}
		if errors.Is(s.Context().Err(), context.Canceled) {
			f.Code = failure.ExitInterrupted
			f.What = "the backup of " + c.Name + " was interrupted"
			f.Next = ""
		}
		return f
	}
	return err
}

func (c *backupCmd) runBackup(s *session.Session) error {
	if c.Memory || c.Snapshot != "" {
		return c.backupWithMemory(s)
	}
	vm, err := getVMToCopy(s, c.Name)
	switch {
	case err != nil:
		return err
	case !isRunning(vm) || vm.GetStatus().GetHypervisor() == blixardv1.Hypervisor_HYPERVISOR_QEMU:
		return c.backupDisks(s, vm)
	case !c.Pause:
		return &failure.Failure{
			Code: failure.ExitConflict, What: fmt.Sprintf("VM %s cannot be backed up while it runs", c.Name),
			Why:  resource.HypervisorName(vm.GetStatus().GetHypervisor()) + " cannot copy disks that a guest writes to",
			Next: fmt.Sprintf("blixard vm stop %s, or use --pause to pause the VM during the backup", c.Name),
		}
	}
	return s.WithClusterSession(func(id uint64) error {
		if err := pauseFor(s, c.Name, id); err != nil {
			return err
		}
		vm, err := getVMToCopy(s, c.Name)
		if err != nil {
			return err
		}
		return c.backupDisks(s, vm)
	})
}

func isRunning(vm *blixardv1.VM) bool {
	return vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING
}

func (c *backupCmd) backupDisks(s *session.Session, vm *blixardv1.VM) error {
	header, err := describeBackup(s, vm)
	if err != nil {
		return err
	}
	for _, d := range header.Disks { // before the images, which may be large
		if _, err := checkWritersOf(s, vm, d.Volume); err != nil {
			return err
		}
	}
	err = backupfile.WriteVM(s.Context(), c.File, s.Out, header, 0, func(w *backupfile.Writer) (err error) {
		if err := backupImages(s, header, w); err != nil {
			return err
		}
		if isRunning(vm) {
			header.Moment, err = captureDisks(s, vm, header.Disks, w)
		} else {
			header.Moment, err = readDisks(s, vm, header.Disks, w)
		}
		return err
	})
	if err != nil {
		return err
	}
	note := ""
	if m := header.Moment; m.GetFrozen() {
		note = "The file systems were frozen for the moment of the backup."
	} else if m != nil {
		note = "The disks in the backup are in the same state as after a power failure: " + output.OneLine(m.GetReason()) + "."
	}
	return c.printResult(s, header, output.Count(len(header.GetDisks()), "disk"), note)
}

func (c *backupCmd) printResult(s *session.Session, header *blixardv1.VMBackup, content, note string) error {
	if s.Format.IsData() {
		return s.PrintData(header)
	}
	to := s.Out
	name := c.File
	if c.File == backupfile.Standard {
		to = s.Err
		name = "The backup"
	}
	fmt.Fprintf(to, "%s contains VM %s with %s.\n", name, header.GetName(), content)
	if note != "" {
		fmt.Fprintln(to, note)
	}
	return nil
}

// getVMToCopy returns a VM if it is running, paused or down. A running or paused VM has the spec that it
// was started with, because an update may have changed the disks.
func getVMToCopy(s *session.Session, name string) (*blixardv1.VM, error) {
	vm, err := s.GetVM(name)
	if err != nil {
		return nil, err
	}
	refuse := func(why, next string) error {
		return &failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("VM %s cannot be backed up", name), Why: why, Next: next}
	}
	p := vm.GetStatus().GetPhase()
	runs := vm.GetStatus().GetGeneration()
	switch {
	case vm.GetEffectiveSpec().GetBoot() == nil:
		return nil, refuse("the VM does not boot from an image", "copy its data from inside the VM")
	case p == blixardv1.VMPhase_VM_PHASE_STOPPED, p == blixardv1.VMPhase_VM_PHASE_FAILED:
		return vm, nil
	case !isRunning(vm) && (p != blixardv1.VMPhase_VM_PHASE_PAUSED || !vmview.ShouldPause(vm)):
		return nil, refuse("the VM is "+vmview.Phase(vm), "repeat the command when 'blixard vm get "+name+"' shows Running or Stopped")
	case runs == vm.GetGeneration():
		return vm, nil
	}
	r, err := s.API.VM.ListVMGenerations(s.Context(), &blixardv1.ListVMGenerationsRequest{Name: name})
	if err != nil {
		return nil, err
	}
	for _, g := range r.GetGenerations() {
		if g.GetGeneration() == vm.GetStatus().GetGeneration() && g.GetEffectiveSpec().GetBoot() != nil {
			vm.EffectiveSpec = g.EffectiveSpec
			return vm, nil
		}
	}
	return nil, refuse("the VM runs with a spec that is no longer in its history, and may write other disks than its newest spec names",
		"blixard vm restart "+name)
}

// checkUnchanged returns an error if a VM was started, resumed or changed since getVMToCopy returned it.
func checkUnchanged(s *session.Session, vm *blixardv1.VM) error {
	now, err := s.GetVM(vm.GetName())
	if err != nil {
		return err
	}
	if now.GetUid() != vm.GetUid() || now.GetStatus().GetStartCount() != vm.GetStatus().GetStartCount() ||
		now.GetStatus().GetPhase() != vm.GetStatus().GetPhase() || now.GetGeneration() != vm.GetGeneration() ||
		now.GetPauseRevision() != vm.GetPauseRevision() {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the backup failed",
			Why:  "the VM was started, resumed or changed while its disks were copied",
			Next: "run the command again",
		}
	}
	return nil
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

// describeBackup returns the header of a backup without memory.
func describeBackup(s *session.Session, vm *blixardv1.VM) (*blixardv1.VMBackup, error) {
	status, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{Brief: true})
	if err != nil {
		return nil, err
	}
	image := vm.GetEffectiveSpec().GetBoot()
	h := &blixardv1.VMBackup{
		Name: vm.GetName(), Uid: vm.GetUid(), ClusterId: status.GetId(), Spec: vm.GetEffectiveSpec(), CreateTime: timestamppb.Now(),
		Version: version.String(), Images: []*blixardv1.ImageRef{image.GetKernel()},
		Labels: vm.GetLabels(), Annotations: vm.GetAnnotations(),
	}
	if image.GetInitrd() != nil {
		h.Images = append(h.Images, image.GetInitrd())
	}
	for _, d := range image.GetDisks() {
		switch {
		case !d.GetReadOnly():
			h.Disks = append(h.Disks, &blixardv1.VMBackupDisk{Disk: d.GetName()})
		case d.GetSource() != nil: // the disk is that image
			h.Images = append(h.Images, d.GetSource())
		}
	}
	for _, m := range vm.GetEffectiveSpec().GetVolumes() {
		disk := &blixardv1.VMBackupDisk{Disk: m.GetDisk(), Volume: m.GetVolume()}
		for _, held := range vm.GetStatus().GetVolumes() {
			if held.GetVolume() == m.GetVolume() {
				disk.Copies = held.GetReplication().GetWantedCopies()
			}
		}
		h.Disks = append(h.Disks, disk)
	}
	return h, addImageNames(s, h)
}

// addImageNames adds the names of its images to the header of a backup, and the configuration of the container image.
func addImageNames(s *session.Session, h *blixardv1.VMBackup) error {
	h.ImageNames = map[string]string{}
	for _, ref := range h.Images {
		image, err := s.API.Image.GetImage(s.Context(), &blixardv1.GetImageRequest{Name: ref.GetDigest()})
		if err != nil {
			return err
		}
		if image.Name != "" {
			h.ImageNames[image.Uid] = image.Name
		}
		if c := image.GetSpec().GetContainer(); c != nil && image.Uid == rootDigest(h) {
			h.Container = c
			c.References = nil
			if name, refusal := vmspec.ImageReference("", h.Spec.GetBoot().GetProgram().GetImage()); refusal == nil && !strings.HasPrefix(name, "sha256:") {
				c.References = []string{name}
			}
		}
	}
	return nil
}

// rootDigest returns the digest of the container image in a backup, or "".
func rootDigest(h *blixardv1.VMBackup) string {
	return strings.TrimPrefix(docker.ImageID(&blixardv1.VM{EffectiveSpec: h.Spec}), "sha256:")
}

// captureDisks copies the disks of a running VM.
func captureDisks(s *session.Session, vm *blixardv1.VM, disks []*blixardv1.VMBackupDisk, w *backupfile.Writer) (*blixardv1.DiskMoment, error) {
	if len(disks) == 0 {
		return nil, nil
	}
	r := &blixardv1.CaptureDisksRequest{Vm: vm.GetName()}
	for _, d := range disks {
		r.Disks = append(r.Disks, d.GetDisk())
	}
	ctx, cancel := context.WithCancel(s.Context())
	stream, err := s.API.Disk.CaptureDisks(ctx, r)
	if err != nil {
		cancel()
		return nil, err
	}
	defer stream.Close()
	defer cancel() // first, or Close would continue to read
	if !stream.Receive() {
		return nil, cmp.Or(stream.Err(), backupfile.ErrIncomplete)
	}
	moment := stream.Msg().GetMoment()
	missing := len(disks)
	if err := checkUnchanged(s, vm); err != nil { // later changes don't affect the content
		return nil, err
	}
	err = copyDiskStream(stream, func(p *blixardv1.DiskData) error {
		if p.GetEnd() != nil {
			missing--
		}
		return w.WriteDiskPart(p)
	})
	if err == nil && missing != 0 {
		err = backupfile.ErrIncomplete
	}
	return moment, err
}

// readDisks copies the disks of a VM that is paused or down.
func readDisks(s *session.Session, vm *blixardv1.VM, disks []*blixardv1.VMBackupDisk, w *backupfile.Writer) (moment *blixardv1.DiskMoment, err error) {
	for _, d := range disks {
		paused, err := checkWritersOf(s, vm, d.GetVolume())
		if err != nil {
			return nil, err
		}
		moment = cmp.Or(moment, paused)
		r := &blixardv1.ReadDiskRequest{Volume: d.GetVolume()}
		if r.Volume == "" {
			r.Vm, r.Disk = vm.GetName(), d.GetDisk()
		}
		if err := readDisk(s, r, w); err != nil {
			_, started := checkWritersOf(s, vm, d.GetVolume())
			if f, ok := errors.AsType[*failure.Failure](started); ok {
				return nil, f
			}
			return nil, fmt.Errorf("disk %s: %w", d.GetDisk(), err)
		}
	}
	if vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_PAUSED {
		moment = &blixardv1.DiskMoment{Reason: "the VM was paused"}
	}
	return moment, checkUnchanged(s, vm)
}

// checkWritersOf returns an error if another VM is writing to a volume of vm, and a moment if that VM is paused.
// The name is empty for a disk of the VM itself.
func checkWritersOf(s *session.Session, vm *blixardv1.VM, name string) (moment *blixardv1.DiskMoment, _ error) {
	if name == "" || isRunning(vm) {
		return nil, nil
	}
	volume, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: name})
	if err != nil {
		return nil, err
	}
	for _, user := range volume.GetStatus().GetUsers() {
		if user.ReadOnly || user.Vm == vm.Name {
			continue
		}
		other, err := s.GetVM(user.Vm)
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return nil, err
		}
		paused, err := checkWriter(vm.Name, name, other)
		if err != nil {
			return nil, err
		}
		moment = cmp.Or(moment, paused)
	}
	return moment, nil
}

// checkWriter is checkWritersOf for one other VM, which may be nil.
func checkWriter(vm, volume string, other *blixardv1.VM) (*blixardv1.DiskMoment, error) {
	switch other.GetStatus().GetPhase() {
	case blixardv1.VMPhase_VM_PHASE_PAUSED:
		return &blixardv1.DiskMoment{Reason: fmt.Sprintf("the VM %s, which writes to the volume %s, was paused", other.Name, volume)}, nil
	case blixardv1.VMPhase_VM_PHASE_STARTING, blixardv1.VMPhase_VM_PHASE_RUNNING, blixardv1.VMPhase_VM_PHASE_STOPPING:
		return nil, &failure.Failure{
			Code: failure.ExitConflict, What: fmt.Sprintf("VM %s cannot be backed up", vm),
			Why:  fmt.Sprintf("the VM %s is running, and may write to the volume %s", other.Name, volume),
			Next: "run 'blixard stop " + other.Name + "', and repeat the command",
		}
	}
	return nil, nil
}

func backupImages(s *session.Session, h *blixardv1.VMBackup, w *backupfile.Writer) error {
	for _, ref := range h.Images {
		if err := backupImage(s, ref, w); err != nil {
			return err
		}
	}
	return nil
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

// copyDiskStream receives a disk or a snapshot for 'vm backup'. It passes each part to write, and fails if the
// end marker is missing.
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
