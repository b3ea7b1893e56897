package vm

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

type restoreCmd struct {
	File string `arg:"" help:"File written by 'blixard vm backup', or - for standard input." predictor:"file"`
	Name string `placeholder:"NAME" help:"Name of the restored VM (default: its old name)."`
	Host string `placeholder:"NODE" help:"Host to restore to (default: any suitable host)." predictor:"node"`

	Volume map[string]string `placeholder:"OLD=NEW" help:"Give a volume of the backup another name. Repeatable."`
	Memory bool              `negatable:"" default:"true" help:"Continue from the saved memory, if the backup includes it."`
}

func (c *restoreCmd) Run(s *session.Session) error {
	in, err := c.openBackup(s)
	if err != nil {
		return err
	}

	// The header is enough for most refusals, so they come before the rest is read.
	var consumed bytes.Buffer
	resume := s.SuspendTimeout()
	header, err := backupfile.ReadHeader(s.Context(), io.TeeReader(in, &consumed))
	resume()
	if err != nil {
		return c.errDamaged(s, err)
	}
	if err := confirmSecrets(s, header); err != nil {
		return err
	}
	plan, err := c.planRestore(s, header)
	if err != nil {
		return explainRefusedRestore(cmp.Or(c.Name, header.GetName()), err)
	}

	// The whole backup is verified before anything is created, so it is read twice.
	f, err := c.rereadable(s, in, &consumed)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := backupfile.VerifyVM(fromStart(f)); err != nil {
		return c.errDamaged(s, err)
	}

	s.ExtendTimeout(session.BuildTimeout)
	err = s.WithClusterSession(func(sessionID uint64) error { return c.runRestore(s, sessionID, plan, fromStart(f)) })
	return explainRefusedRestore(plan.name, err)
}

// rereadable returns a regular file with the whole backup. consumed is the part that was already read from in.
func (c *restoreCmd) rereadable(s *session.Session, in, consumed io.Reader) (*os.File, error) {
	if f, isFile := in.(*os.File); isFile && c.File != backupfile.Standard {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return f, nil
		}
	}
	return storeInput(s, io.MultiReader(consumed, in))
}

// fromStart returns a reader for a whole file, whatever its offset is.
func fromStart(f *os.File) *io.SectionReader { return io.NewSectionReader(f, 0, math.MaxInt64) }

// errDamaged returns the error for a backup that can't be read, unless the cause is the end of the command.
func (c *restoreCmd) errDamaged(s *session.Session, cause error) error {
	if err := s.Context().Err(); err != nil {
		return err
	}

	name := c.File
	if name == backupfile.Standard {
		name = "from standard input"
	}
	return &failure.Failure{
		Code: failure.ExitUsage,
		What: "cannot restore " + name,
		Why:  cause.Error(),
		Next: "use a complete file written by 'blixard vm backup'",
	}
}

// explainRefusedRestore replaces the advice to use another port, because a restored VM has the ports of its backup.
func explainRefusedRestore(name string, err error) error {
	if !isPortRefusal(err) {
		return err
	}
	explained := *failure.AsFailure(err)
	detail := client.ErrorDetail(err)
	explained.What = "can't restore " + name + ": " + detail.Message

	if alternative := adviseFreeingPort(detail); alternative != "" {
		explained.Next = fmt.Sprintf("%s; after the restore, 'blixard vm update %s --now -p HOST:GUEST' changes the port", alternative, name)
	} else {
		explained.Next = "change the port of the original VM with 'blixard vm update NAME --now -p HOST:GUEST', and back it up again"
	}
	return &explained
}

// adviseFreeingPort returns how a refused port can become available, or "".
func adviseFreeingPort(refusal *blixardv1.Error) string {
	if len(refusal.MessageArgs) < 2 {
		return ""
	}

	port := refusal.MessageArgs[0]
	switch refusal.MessageKey {
	case text.PortIsPublished.Name:
		vm := refusal.MessageArgs[1]
		return "stop that VM: 'blixard stop " + vm + "'"
	case text.PortIsAllowed.Name:
		network := refusal.MessageArgs[1]
		return "ask an admin for 'blixard network allow " + network + " " + port + " --remove'"
	case text.PortIsPrivileged.Name:
		return "ask an admin for 'blixard cluster settings set --unprivileged-port-start " + port + "'"
	}
	return ""
}

func (c *restoreCmd) openBackup(s *session.Session) (io.Reader, error) {
	if c.File == backupfile.Standard {
		if output.IsTerminal(s.In) {
			return nil, unreadableBackup("standard input is a terminal")
		}
		return s.In, nil
	}

	f, err := os.Open(c.File)
	if err != nil {
		return nil, unreadableBackup(err.Error())
	}
	return f, nil
}

func unreadableBackup(why string) error {
	return &failure.Failure{
		Code: failure.ExitUsage,
		What: "cannot read the backup",
		Why:  why,
		Next: "use a file written by 'blixard vm backup'",
	}
}

// storeInput stores standard input in a file, because the checksum of a backup is at its end.
func storeInput(s *session.Session, in io.Reader) (*os.File, error) {
	resumeTimeout := s.SuspendTimeout()
	defer resumeTimeout()

	f, err := draft.ScratchFile()
	if err != nil {
		return nil, explainUnstored(s, err)
	}
	if err := backupfile.Spool(s.Context(), f, in); err != nil {
		_ = f.Close()
		return nil, explainUnstored(s, err)
	}
	return f, nil
}

// explainUnstored adds advice to an error of storeInput, unless the cause is the end of the command.
func explainUnstored(s *session.Session, err error) error {
	if s.Context().Err() != nil {
		return err
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: "cannot store standard input in " + os.TempDir(),
		Why:  err.Error(),
		Next: "set TMPDIR to a directory with space for the whole backup",
	}
}

// runRestore creates the images, the volumes and the VM of a verified backup.
func (c *restoreCmd) runRestore(s *session.Session, sessionID uint64, plan *restorePlan, file io.Reader) error {
	backup, err := backupfile.NewReader(file)
	if err != nil {
		return err
	}
	for _, ref := range plan.header.GetImages() {
		if err := restoreImage(s, plan.header, ref, backup); err != nil {
			return err
		}
	}

	if plan.spec == nil {
		return c.restoreWithMemory(s, sessionID, plan, backup)
	}

	if err := c.restoreVolumes(s, sessionID, plan, backup); err != nil {
		return err
	}
	return s.ChangeVMs("restore", []string{plan.name}, nil, func(requestID, name string) (*blixardv1.VM, error) {
		return s.API.VM.CreateVM(s.Context(), &blixardv1.CreateVMRequest{
			RequestId:   requestID,
			Name:        name,
			Labels:      plan.header.GetLabels(),
			Annotations: plan.header.GetAnnotations(),
			Spec:        plan.spec,
		})
	}, session.Until(session.VMStarted))
}

// restoreVolumes creates a volume from each disk of a backup, all on the host of the first.
func (c *restoreCmd) restoreVolumes(s *session.Session, sessionID uint64, plan *restorePlan, backup *backupfile.Reader) error {
	host := c.Host
	for i, mount := range plan.spec.Volumes {
		options := &blixardv1.WriteVolumeOptions{Name: mount.Volume, Node: host, VmSpec: plan.spec, Session: sessionID}
		volume, err := writeDisk(s, options, mount.Disk, backup)
		if err != nil {
			return err
		}
		host = volume.GetStatus().GetNode()

		if copies := plan.header.Disks[i].Copies; copies > 1 {
			update := &blixardv1.UpdateVolumeRequest{Name: mount.Volume, Spec: &blixardv1.VolumeSpec{Copies: copies}}
			if _, err := s.API.Volume.UpdateVolume(s.Context(), update); err != nil {
				return err
			}
		}
	}
	return nil
}

// restoreImage uploads the next image of a backup. The image gets its name, unless another image has it.
func restoreImage(s *session.Session, header *blixardv1.VMBackup, ref *blixardv1.ImageRef, backup *backupfile.Reader) error {
	f, err := draft.ScratchFile()
	if err != nil {
		return fmt.Errorf("create a temporary file for an image of the backup: %w", err)
	}
	defer f.Close() // the file is unlinked, and only the upload reads it
	if err := extractImage(f, backup, ref.GetSizeBytes()); err != nil {
		return err
	}

	upload := &blixardv1.UploadImageHeader{Digest: ref.GetDigest(), SizeBytes: ref.GetSizeBytes()}
	if upload.Digest == rootDigest(header) {
		upload.Container = header.Container
	}
	image, err := s.Upload(s.Context(), upload, f)
	if err != nil {
		return err
	}

	// The upload has named a container image. Other images need another request.
	for _, name := range upload.Container.GetReferences() {
		if !slices.Contains(image.GetSpec().GetContainer().GetReferences(), name) {
			fmt.Fprintf(s.Err, "The name %q stays with another image. The VM runs the image of its backup.\n", name)
		}
	}
	if name := header.ImageNames[image.Uid]; name != "" && image.Name == "" {
		return nameImageIfFree(s, image, name)
	}
	return nil
}

// extractImage copies the parts of the next image of a backup.
func extractImage(to io.Writer, backup *backupfile.Reader, sizeBytes uint64) error {
	for copied := uint64(0); copied < sizeBytes; {
		part, err := backup.NextPart()
		if err != nil {
			return err
		}
		data := part.GetImage()
		if len(data) == 0 {
			return backupfile.ErrIncomplete
		}

		if _, err := to.Write(data); err != nil {
			return errors.Join(err, backupfile.ErrIncomplete)
		}
		copied += uint64(len(data))
	}
	return nil
}

func nameImageIfFree(s *session.Session, image *blixardv1.Image, name string) error {
	_, err := s.GetImage(name)
	if err == nil {
		fmt.Fprintf(s.Err, "The name %q stays with another image. The VM uses the file of its backup.\n", name)
		return nil
	}
	if connect.CodeOf(err) != connect.CodeNotFound {
		return err
	}

	_, err = s.API.Image.NameImage(s.Context(), &blixardv1.NameImageRequest{Uid: image.Uid, Name: name})
	return err
}

// writeDisk creates a volume from the next disk of a backup.
func writeDisk(s *session.Session, options *blixardv1.WriteVolumeOptions, disk string, backup *backupfile.Reader) (*blixardv1.Volume, error) {
	stream, err := s.API.Disk.WriteVolume(s.Context())
	if err != nil {
		return nil, err
	}

	for {
		data, err := backup.NextDiskPart(disk)
		if err != nil {
			return nil, err
		}
		if err := stream.Send(&blixardv1.WriteVolumeRequest{Options: options, Data: data}); err != nil {
			break // CloseAndReceive returns the cause
		}
		if data.GetEnd() != nil {
			break
		}
		options = nil // only the first message has them
	}
	return stream.CloseAndReceive()
}

// restoreWithMemory creates a VM that resumes from the memory in a backup. The temporary snapshot is
// deleted once the VM runs.
func (c *restoreCmd) restoreWithMemory(s *session.Session, sessionID uint64, plan *restorePlan, backup *backupfile.Reader) error {
	snapshot := tempSnapshotName("restore", plan.name)
	memory := plan.header.GetMemory()
	options := &blixardv1.WriteSnapshotOptions{
		Name:              snapshot,
		Node:              c.Host,
		Session:           sessionID,
		Vm:                plan.name,
		VmSpec:            plan.header.GetSpec(),
		Hypervisor:        memory.GetHypervisor(),
		HypervisorVersion: memory.GetHypervisorVersion(),
		Machine:           memory.GetMachine(),
	}
	if err := writeSnapshot(s, options, backup); err != nil {
		return c.adviseNoMemory(err)
	}

	clone := func(requestID, name string) (*blixardv1.VM, error) {
		vm, err := s.API.Snapshot.CloneSnapshot(s.Context(), &blixardv1.CloneSnapshotRequest{
			RequestId:   requestID,
			Name:        snapshot,
			Vm:          name,
			Memory:      true,
			Labels:      plan.header.GetLabels(),
			Annotations: plan.header.GetAnnotations(),
		})
		return vm, c.adviseNoMemory(err)
	}
	err := s.ChangeVMs("restore", []string{plan.name}, nil, clone, session.Until(session.VMStarted))

	if f, ok := errors.AsType[*failure.Failure](err); ok && f.Code == failure.ExitError {
		f.Next = fmt.Sprintf("Blixard tries again; 'blixard vm delete %s' and 'blixard vm restore --no-memory %s' boot it from its disks",
			plan.name, c.File)
	}
	return err
}

// adviseNoMemory adds the advice to use --no-memory to a FailedPrecondition error.
func (c *restoreCmd) adviseNoMemory(err error) error {
	if connect.CodeOf(err) != connect.CodeFailedPrecondition || isPortRefusal(err) {
		return err
	}
	f := *failure.AsFailure(err)
	f.Next = "'blixard vm restore --no-memory " + c.File + "' boots the VM from its disks, on any suitable host"
	return &f
}

// writeSnapshot creates a snapshot from the rest of a backup.
func writeSnapshot(s *session.Session, options *blixardv1.WriteSnapshotOptions, backup *backupfile.Reader) error {
	stream, err := s.API.Snapshot.WriteSnapshot(s.Context())
	if err != nil {
		return err
	}

	for {
		part, err := backup.NextPart()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		if part.GetFile() == nil {
			return backupfile.ErrIncomplete
		}

		if err := stream.Send(&blixardv1.WriteSnapshotRequest{Options: options, Data: part.GetFile()}); err != nil {
			break // CloseAndReceive returns the cause
		}
		options = nil // only the first message has them
	}

	_, err = stream.CloseAndReceive()
	return err
}
