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
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/storage/backupfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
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
	var start bytes.Buffer
	resume := s.SuspendTimeout()
	header, err := backupfile.ReadHeader(s.Context(), io.TeeReader(in, &start))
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
	f, _ := in.(*os.File)
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() || c.File == backupfile.Standard {
		if f, err = storeInput(s, io.MultiReader(&start, in)); err != nil {
			return err
		}
	}
	defer f.Close()
	if _, err = backupfile.VerifyVM(io.NewSectionReader(f, 0, math.MaxInt64)); err != nil {
		return c.errDamaged(s, err)
	}
	s.ExtendTimeout(session.BuildTimeout)
	err = s.WithClusterSession(func(id uint64) error { return c.runRestore(s, id, plan, io.NewSectionReader(f, 0, math.MaxInt64)) })
	return explainRefusedRestore(plan.name, err)
}

func (c *restoreCmd) errDamaged(s *session.Session, err error) error {
	name := c.File
	if name == backupfile.Standard {
		name = "from standard input"
	}
	return cmp.Or[error](s.Context().Err(),
		&failure.Failure{Code: failure.ExitUsage, What: "cannot restore " + name, Why: err.Error(), Next: "use a complete file written by 'blixard vm backup'"})
}

// explainRefusedRestore replaces the advice to use another port, because a restored VM has the ports of its backup.
func explainRefusedRestore(name string, err error) error {
	if !isPortRefusal(err) {
		return err
	}
	f := *failure.AsFailure(err)
	f.What = "can't restore " + name + ": " + client.ErrorDetail(err).Message
	if rest := otherPortAdvice.ReplaceAllString(f.Next, ""); strings.HasPrefix(rest, ", or ") {
		f.Next = fmt.Sprintf("%s; after the restore, 'blixard vm update %s --now -p HOST:GUEST' changes the port", rest[len(", or "):], name)
	} else {
		f.Next = "change the port of the original VM with 'blixard vm update NAME --now -p HOST:GUEST', and back it up again"
	}
	return &f
}

func (c *restoreCmd) openBackup(s *session.Session) (io.Reader, error) {
	unreadable := &failure.Failure{Code: failure.ExitUsage, What: "cannot read the backup", Next: "use a file written by 'blixard vm backup'"}
	if c.File != backupfile.Standard {
		f, err := os.Open(c.File)
		if err != nil {
			unreadable.Why = err.Error()
			return nil, unreadable
		}
		return f, nil
	}
	if output.IsTerminal(s.In) {
		unreadable.Why = "standard input is a terminal"
		return nil, unreadable
	}
	return s.In, nil
}

// storeInput stores standard input in a file, because the checksum of a backup is at its end.
func storeInput(s *session.Session, in io.Reader) (*os.File, error) {
	defer s.SuspendTimeout()()
	f, err := draft.ScratchFile()
	if err == nil {
		if err = backupfile.Spool(s.Context(), f, in); err == nil {
			return f, nil
		}
		f.Close()
	}
	if s.Context().Err() != nil {
		return nil, err
	}
	return nil, &failure.Failure{
		Code: failure.ExitError, What: "cannot store standard input in " + os.TempDir(), Why: err.Error(),
		Next: "set TMPDIR to a directory with space for the whole backup",
	}
}

func (c *restoreCmd) runRestore(s *session.Session, id uint64, plan *restorePlan, f io.Reader) error {
	name := plan.name
	header := plan.header
	spec := plan.spec
	b, err := backupfile.NewReader(f)
	if err != nil {
		return err
	}
	for _, ref := range header.GetImages() {
		if err := restoreImage(s, header, ref, b); err != nil {
			return err
		}
	}
	if spec == nil {
		return c.restoreWithMemory(s, id, name, header, b)
	}
	host := c.Host
	for i, m := range spec.Volumes {
		volume, err := writeDisk(s, id, m.Volume, m.Disk, host, spec, b)
		if err != nil {
			return err
		}
		host = volume.GetStatus().GetNode()
		if count := header.Disks[i].Copies; count > 1 {
			update := &blixardv1.UpdateVolumeRequest{Name: m.Volume, Spec: &blixardv1.VolumeSpec{Copies: count}}
			if _, err := s.API.Volume.UpdateVolume(s.Context(), update); err != nil {
				return err
			}
		}
	}
	return s.ChangeVMs("restore", []string{name}, nil, func(request, name string) (*blixardv1.VM, error) {
		return s.API.VM.CreateVM(s.Context(), &blixardv1.CreateVMRequest{
			RequestId: request, Name: name, Labels: header.GetLabels(), Annotations: header.GetAnnotations(), Spec: spec})
	}, session.Until(session.VMStarted))
}

// restoreImage uploads the next image of a backup. The image gets its name, unless another image has it.
func restoreImage(s *session.Session, h *blixardv1.VMBackup, ref *blixardv1.ImageRef, b *backupfile.Reader) error {
	f, err := draft.ScratchFile()
	if err != nil {
		return err
	}
	defer f.Close()
	for n := uint64(0); n < ref.GetSizeBytes(); {
		p, err := b.NextPart()
		if err != nil {
			return err
		}
		if _, err := f.Write(p.GetImage()); err != nil || len(p.GetImage()) == 0 {
			return errors.Join(err, backupfile.ErrIncomplete)
		}
		n += uint64(len(p.GetImage()))
	}
	upload := &blixardv1.UploadImageHeader{Digest: ref.GetDigest(), SizeBytes: ref.GetSizeBytes()}
	if upload.Digest == rootDigest(h) {
		upload.Container = h.Container
	}
	image, err := s.Upload(s.Context(), upload, f)
	if err != nil {
		return err
	}
	for _, name := range upload.Container.GetReferences() {
		if !slices.Contains(image.GetSpec().GetContainer().GetReferences(), name) {
			fmt.Fprintf(s.Err, "The name %q stays with another image. The VM runs the image of its backup.\n", name)
		}
	}
	if name := h.ImageNames[image.Uid]; name != "" && image.Name == "" {
		if _, err = s.API.Image.GetImage(s.Context(), &blixardv1.GetImageRequest{Name: name}); err == nil {
			fmt.Fprintf(s.Err, "The name %q stays with another image. The VM uses the file of its backup.\n", name)
		} else if connect.CodeOf(err) == connect.CodeNotFound {
			_, err = s.API.Image.NameImage(s.Context(), &blixardv1.NameImageRequest{Uid: image.Uid, Name: name})
		}
	}
	return err
}

// writeDisk creates a volume from the next disk of a backup.
func writeDisk(s *session.Session, session uint64, name, disk, host string, spec *blixardv1.VMSpec, b *backupfile.Reader) (*blixardv1.Volume, error) {
	opts := &blixardv1.WriteVolumeOptions{Name: name, Node: host, VmSpec: spec, Session: session}
	stream, err := s.API.Disk.WriteVolume(s.Context())
	if err != nil {
		return nil, err
	}
	for ended := false; !ended; {
		data, err := b.NextDiskPart(disk)
		if err != nil {
			return nil, err
		}
		ended = data.GetEnd() != nil
		if stream.Send(&blixardv1.WriteVolumeRequest{Options: opts, Data: data}) != nil {
			break // CloseAndReceive returns the cause
		}
		opts = nil
	}
	return stream.CloseAndReceive()
}

// restoreWithMemory creates a VM that resumes from the memory in a backup. The temporary snapshot is
// deleted once the VM runs.
func (c *restoreCmd) restoreWithMemory(s *session.Session, sessionID uint64, name string, h *blixardv1.VMBackup, b *backupfile.Reader) error {
	snapshot := tempSnapshotName("restore", name)
	if err := writeSnapshot(s, sessionID, snapshot, name, c.Host, h, b); err != nil {
		return c.adviseNoMemory(err)
	}
	err := s.ChangeVMs("restore", []string{name}, nil, func(request, name string) (*blixardv1.VM, error) {
		r, err := s.API.Snapshot.CloneSnapshot(s.Context(), &blixardv1.CloneSnapshotRequest{
			RequestId: request, Name: snapshot, Vm: name, Memory: true, Labels: h.GetLabels(), Annotations: h.GetAnnotations()})
		return r, c.adviseNoMemory(err)
	}, session.Until(session.VMStarted))
	var f *failure.Failure
	if errors.As(err, &f) && f.Code == failure.ExitError {
		f.Next = fmt.Sprintf("Blixard tries again; 'blixard vm delete %s' and 'blixard vm restore --no-memory %s' boot it from its disks", name, c.File)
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

func writeSnapshot(s *session.Session, session uint64, name, vm, host string, h *blixardv1.VMBackup, b *backupfile.Reader) error {
	m := h.GetMemory()
	opts := &blixardv1.WriteSnapshotOptions{
		Name: name, Node: host, Session: session, Vm: vm, VmSpec: h.GetSpec(),
		Hypervisor: m.GetHypervisor(), HypervisorVersion: m.GetHypervisorVersion(), Machine: m.GetMachine(),
	}
	stream, err := s.API.Snapshot.WriteSnapshot(s.Context())
	if err != nil {
		return err
	}
	for {
		p, err := b.NextPart()
		if errors.Is(err, io.EOF) {
			break
		}
		if err == nil && p.GetFile() == nil {
			err = backupfile.ErrIncomplete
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
