package vm

import (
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
	if c.File == backupfile.Standard {
		if err := checkStandardOutput(s); err != nil {
			return err
		}
	}

	s.ExtendTimeout(session.BuildTimeout)
	err := c.runBackup(s)
	if err != nil && s.Context().Err() != nil {
		return c.unfinishedError(s)
	}
	return err
}

// checkStandardOutput returns an error if a backup can't be written to standard output.
func checkStandardOutput(s *session.Session) error {
	if output.IsTerminal(s.Out) {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot write the backup to a terminal",
			Why:  "a backup is binary data",
			Next: "name a file, or pipe the output to another program",
		}
	}
	if s.Format.IsData() {
		return failure.Usagef("-o cannot be used with the file -, because standard output has the backup")
	}
	return nil
}

// unfinishedError returns the error for a backup that timed out or was interrupted. Unlike other
// changes, a backup ends with its command.
func (c *backupCmd) unfinishedError(s *session.Session) error {
	why := "the incomplete file was removed, and the VM is unchanged"
	if c.File == backupfile.Standard {
		why = "the output is incomplete, and the VM is unchanged"
	}

	if errors.Is(s.Context().Err(), context.Canceled) {
		return &failure.Failure{Code: failure.ExitInterrupted, What: "the backup of " + c.Name + " was interrupted", Why: why}
	}
	return &failure.Failure{
		Code: failure.ExitTimeout,
		What: fmt.Sprintf("the backup of %s is not done within %s", c.Name, s.TimeLimit()),
		Why:  why,
		Next: "increase --timeout",
	}
}

func (c *backupCmd) runBackup(s *session.Session) error {
	if c.Memory || c.Snapshot != "" {
		return c.backupWithMemory(s)
	}

	vm, err := getVMToCopy(s, c.Name)
	if err != nil {
		return err
	}
	hypervisor := vm.GetStatus().GetHypervisor()
	needsPause := isRunning(vm) && hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU
	if !needsPause {
		return c.backupDisks(s, vm)
	}

	if !c.Pause {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: fmt.Sprintf("VM %s cannot be backed up while it runs", c.Name),
			Why:  resource.HypervisorName(hypervisor) + " cannot copy disks that a guest writes to",
			Next: fmt.Sprintf("blixard vm stop %s, or use --pause to pause the VM during the backup", c.Name),
		}
	}
	return s.WithClusterSession(func(sessionID uint64) error {
		if err := pauseFor(s, c.Name, sessionID); err != nil {
			return err
		}
		paused, err := getVMToCopy(s, c.Name)
		if err != nil {
			return err
		}
		return c.backupDisks(s, paused)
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
	for _, disk := range header.Disks { // before the images, which may be large
		if _, err := checkWritersOf(s, vm, disk.Volume); err != nil {
			return err
		}
	}

	copyDisks := readDisks
	if isRunning(vm) {
		copyDisks = captureDisks
	}
	const unknownSize = 0
	err = backupfile.WriteVM(s.Context(), c.File, s.Out, header, unknownSize, func(w *backupfile.Writer) error {
		if err := backupImages(s, header, w); err != nil {
			return err
		}
		moment, err := copyDisks(s, vm, header.Disks, w)
		header.Moment = moment
		return err
	})
	if err != nil {
		return err
	}

	return c.printResult(s, header, output.Count(len(header.GetDisks()), "disk"), momentNote(header.Moment))
}

// momentNote tells how consistent the disks of a backup are. The moment is nil if no guest was using them.
func momentNote(moment *blixardv1.DiskMoment) string {
	if moment == nil {
		return ""
	}
	if moment.GetFrozen() {
		return "The file systems were frozen for the moment of the backup."
	}
	return "The disks in the backup are in the same state as after a power failure: " + output.OneLine(moment.GetReason()) + "."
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

	if vm.GetEffectiveSpec().GetBoot() == nil {
		return nil, refuseBackup(name, "the VM does not boot from an image", "copy its data from inside the VM")
	}
	phase := vm.GetStatus().GetPhase()
	if phase == blixardv1.VMPhase_VM_PHASE_STOPPED || phase == blixardv1.VMPhase_VM_PHASE_FAILED {
		return vm, nil
	}
	isPausedByUser := phase == blixardv1.VMPhase_VM_PHASE_PAUSED && vmview.ShouldPause(vm)
	if !isRunning(vm) && !isPausedByUser {
		return nil, refuseBackup(name, "the VM is "+vmview.Phase(vm),
			"repeat the command when 'blixard vm get "+name+"' shows Running or Stopped")
	}

	running := vm.GetStatus().GetGeneration()
	if running == vm.GetGeneration() {
		return vm, nil
	}
	generations, err := s.ListGenerations(name)
	if err != nil {
		return nil, err
	}
	runningSpec := vmview.FindGeneration(generations, running).GetEffectiveSpec()
	if runningSpec.GetBoot() == nil {
		return nil, refuseBackup(name,
			"the VM runs with a spec that is no longer in its history, and may write other disks than its newest spec names",
			"blixard vm restart "+name)
	}
	vm.EffectiveSpec = runningSpec
	return vm, nil
}

func refuseBackup(vm, why, next string) error {
	return &failure.Failure{Code: failure.ExitConflict, What: "VM " + vm + " cannot be backed up", Why: why, Next: next}
}

// checkUnchanged returns an error if a VM was started, resumed or changed since getVMToCopy returned it.
func checkUnchanged(s *session.Session, vm *blixardv1.VM) error {
	now, err := s.GetVM(vm.GetName())
	if err != nil {
		return err
	}

	isSameRun := now.GetUid() == vm.GetUid() && now.GetStatus().GetStartCount() == vm.GetStatus().GetStartCount()
	isSameState := now.GetStatus().GetPhase() == vm.GetStatus().GetPhase() && now.GetPauseRevision() == vm.GetPauseRevision()
	isSameSpec := now.GetGeneration() == vm.GetGeneration()
	isUnchanged := isSameRun && isSameState && isSameSpec
	if !isUnchanged {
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
func pauseFor(s *session.Session, name string, sessionID uint64) error {
	return s.RunChange(func(requestID string) error {
		vm, err := s.API.VM.PauseVM(s.Context(), &blixardv1.PauseVMRequest{RequestId: requestID, Name: name, Session: sessionID})
		if err != nil {
			return err
		}
		_, err = s.AwaitVM("pause", vm, session.VMPaused)
		return err
	})
}

// describeBackup returns the header of a backup without memory.
func describeBackup(s *session.Session, vm *blixardv1.VM) (*blixardv1.VMBackup, error) {
	cluster, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{Brief: true})
	if err != nil {
		return nil, err
	}

	boot := vm.GetEffectiveSpec().GetBoot()
	header := &blixardv1.VMBackup{
		Name:        vm.GetName(),
		Uid:         vm.GetUid(),
		ClusterId:   cluster.GetId(),
		Spec:        vm.GetEffectiveSpec(),
		CreateTime:  timestamppb.Now(),
		Version:     version.String(),
		Images:      []*blixardv1.ImageRef{boot.GetKernel()},
		Labels:      vm.GetLabels(),
		Annotations: vm.GetAnnotations(),
	}
	if boot.GetInitrd() != nil {
		header.Images = append(header.Images, boot.GetInitrd())
	}

	for _, disk := range boot.GetDisks() {
		switch {
		case !disk.GetReadOnly():
			header.Disks = append(header.Disks, &blixardv1.VMBackupDisk{Disk: disk.GetName()})
		case disk.GetSource() != nil: // the disk is that image
			header.Images = append(header.Images, disk.GetSource())
		}
	}

	for _, mount := range vm.GetEffectiveSpec().GetVolumes() {
		disk := &blixardv1.VMBackupDisk{Disk: mount.GetDisk(), Volume: mount.GetVolume()}
		for _, held := range vm.GetStatus().GetVolumes() {
			if held.GetVolume() == mount.GetVolume() {
				disk.Copies = held.GetReplication().GetWantedCopies()
			}
		}
		header.Disks = append(header.Disks, disk)
	}
	return header, addImageNames(s, header)
}

// addImageNames adds the names of its images to the header of a backup, and the configuration of the container image.
func addImageNames(s *session.Session, header *blixardv1.VMBackup) error {
	header.ImageNames = map[string]string{}
	for _, ref := range header.Images {
		image, err := s.GetImage(ref.GetDigest())
		if err != nil {
			return err
		}
		if image.Name != "" {
			header.ImageNames[image.Uid] = image.Name
		}

		config := image.GetSpec().GetContainer()
		if config != nil && image.Uid == rootDigest(header) {
			config.References = usedReferences(header.Spec)
			header.Container = config
		}
	}
	return nil
}

// usedReferences returns the name by which a spec refers to its container image, or nil if the spec has only a digest.
func usedReferences(spec *blixardv1.VMSpec) []string {
	name, refusal := vmspec.ImageReference("", spec.GetBoot().GetProgram().GetImage())
	if refusal != nil || strings.HasPrefix(name, "sha256:") {
		return nil
	}
	return []string{name}
}

// rootDigest returns the digest of the container image in a backup, or "".
func rootDigest(header *blixardv1.VMBackup) string {
	id := docker.ImageID(&blixardv1.VM{EffectiveSpec: header.Spec})
	return strings.TrimPrefix(id, "sha256:")
}

// captureDisks copies the disks of a running VM.
func captureDisks(s *session.Session, vm *blixardv1.VM, disks []*blixardv1.VMBackupDisk, w *backupfile.Writer) (*blixardv1.DiskMoment, error) {
	if len(disks) == 0 {
		return nil, nil
	}
	request := &blixardv1.CaptureDisksRequest{Vm: vm.GetName()}
	for _, disk := range disks {
		request.Disks = append(request.Disks, disk.GetDisk())
	}

	ctx, cancel := context.WithCancel(s.Context())
	stream, err := s.API.Disk.CaptureDisks(ctx, request)
	if err != nil {
		cancel()
		return nil, err
	}
	defer stream.Close()
	defer cancel() // first, or Close would continue to read

	// The first message has the moment of the capture. Later changes of the VM don't affect the content.
	first, err := receiveFirst(stream)
	if err != nil {
		return nil, err
	}
	moment := first.GetMoment()
	if err := checkUnchanged(s, vm); err != nil {
		return nil, err
	}

	completeDisks := 0
	err = copyDiskStream(stream, func(part *blixardv1.DiskData) error {
		if part.GetEnd() != nil {
			completeDisks++
		}
		return w.WriteDiskPart(part)
	})
	if err != nil {
		return moment, err
	}
	if completeDisks != len(disks) {
		return moment, backupfile.ErrIncomplete
	}
	return moment, nil
}

// receiveFirst returns the first message of a stream for a backup, which must have one.
func receiveFirst[T any](stream *connect.ServerStreamForClient[T]) (*T, error) {
	if stream.Receive() {
		return stream.Msg(), nil
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	return nil, backupfile.ErrIncomplete
}

// readDisks copies the disks of a VM that is paused or down.
func readDisks(s *session.Session, vm *blixardv1.VM, disks []*blixardv1.VMBackupDisk, w *backupfile.Writer) (*blixardv1.DiskMoment, error) {
	var moment *blixardv1.DiskMoment
	for _, disk := range disks {
		pausedWriter, err := checkWritersOf(s, vm, disk.GetVolume())
		if err != nil {
			return nil, err
		}
		if moment == nil {
			moment = pausedWriter
		}

		request := &blixardv1.ReadDiskRequest{Volume: disk.GetVolume()}
		if request.Volume == "" {
			request.Vm = vm.GetName()
			request.Disk = disk.GetDisk()
		}
		if err := readDisk(s, request, w); err != nil {
			// If a writer has started meanwhile, its refusal is the more useful error.
			_, writerErr := checkWritersOf(s, vm, disk.GetVolume())
			if refusal, ok := errors.AsType[*failure.Failure](writerErr); ok {
				return nil, refusal
			}
			return nil, fmt.Errorf("disk %s: %w", disk.GetDisk(), err)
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
		if moment == nil {
			moment = paused
		}
	}
	return moment, nil
}

// checkWriter is checkWritersOf for one other VM, which may be nil.
func checkWriter(vm, volume string, other *blixardv1.VM) (*blixardv1.DiskMoment, error) {
	switch other.GetStatus().GetPhase() {
	case blixardv1.VMPhase_VM_PHASE_PAUSED:
		reason := fmt.Sprintf("the VM %s, which writes to the volume %s, was paused", other.Name, volume)
		return &blixardv1.DiskMoment{Reason: reason}, nil
	case blixardv1.VMPhase_VM_PHASE_STARTING, blixardv1.VMPhase_VM_PHASE_RUNNING, blixardv1.VMPhase_VM_PHASE_STOPPING:
		return nil, refuseBackup(vm,
			fmt.Sprintf("the VM %s is running, and may write to the volume %s", other.Name, volume),
			"run 'blixard stop "+other.Name+"', and repeat the command")
	}
	return nil, nil
}

func backupImages(s *session.Session, header *blixardv1.VMBackup, w *backupfile.Writer) error {
	for _, ref := range header.Images {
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

	received := uint64(0)
	for stream.Receive() {
		data := stream.Msg().GetData()
		received += uint64(len(data))
		if err := w.WriteImagePart(data); err != nil {
			return err
		}
	}
	if err := stream.Err(); err != nil {
		return err
	}

	if received != ref.GetSizeBytes() {
		return fmt.Errorf("received %d bytes of %s, expected %d", received, ref.GetDigest(), ref.GetSizeBytes())
	}
	return nil
}

func readDisk(s *session.Session, request *blixardv1.ReadDiskRequest, w *backupfile.Writer) error {
	stream, err := s.API.Disk.ReadDisk(s.Context(), request)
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
		part := P(stream.Msg()).GetData()
		if part.GetPart() == nil {
			continue
		}
		ended = part.GetEnd() != nil
		if err := write(part); err != nil {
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
