package vm

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/backupfile"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

type restoreCmd struct {
	File string `arg:"" help:"File written by 'blixard vm backup', or - for standard input." predictor:"file"`
	Name string `placeholder:"NAME" help:"Name of the restored VM (default: its old name)."`
	Host string `placeholder:"NODE" help:"Host to restore to (default: any suitable host)." predictor:"node"`

	Memory bool `negatable:"" default:"true" help:"Continue from the saved memory, if the backup includes it."`
}

func (c *restoreCmd) Run(s *session.Session) error {
	f, name, err := c.openBackup(s)
	if err != nil {
		return err
	}
	defer f.Close()
	header, err := backupfile.VerifyVM(f)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot restore " + name,
			Why:  err.Error(),
			Next: "use a complete file written by 'blixard vm backup'",
		}
	}
	s.ExtendTimeout(session.BuildTimeout)
	err = s.WithClusterSession(func(id uint64) error { return c.runRestore(s, id, header, f) })
	return explainRefusedRestore(cmp.Or(c.Name, header.GetName()), err)
}

// explainRefusedRestore replaces the advice to use another port, because a restored VM has the ports of its backup.
func explainRefusedRestore(name string, err error) error {
	if !isPortRefusal(err) {
		return err
	}
	f := *failure.AsFailure(err)
	f.What = "can't restore " + name + ": " + client.ErrorDetail(err).Message
	if rest := otherPortAdvice.ReplaceAllString(f.Next, ""); strings.HasPrefix(rest, ", or ") {
		f.Next = fmt.Sprintf("%s; after the restore, 'blixard vm update %s --restart -p HOST:GUEST' changes the port", rest[len(", or "):], name)
	} else {
		f.Next = "change the port of the original VM with 'blixard vm update NAME --restart -p HOST:GUEST', and back it up again"
	}
	return &f
}

// openBackup returns the file, and its name for errors. Standard input is stored first, because its checksum is at the end.
func (c *restoreCmd) openBackup(s *session.Session) (f *os.File, name string, err error) {
	unreadable := &failure.Failure{Code: failure.ExitUsage, What: "cannot read the backup", Next: "use a file written by 'blixard vm backup'"}
	if c.File != backupfile.Standard {
		if f, err = os.Open(c.File); err != nil {
			unreadable.Why = err.Error()
			return nil, "", unreadable
		}
		return f, c.File, nil
	}
	if output.IsTerminal(s.In) {
		unreadable.Why = "standard input is a terminal"
		return nil, "", unreadable
	}
	defer s.SuspendTimeout()()
	if f, err = draft.ScratchFile(); err == nil {
		if err = backupfile.Spool(s.Context(), f, s.In); err == nil {
			return f, "from standard input", nil
		}
		f.Close()
	}
	if s.Context().Err() != nil {
		return nil, "", err
	}
	return nil, "", &failure.Failure{
		Code: failure.ExitError, What: "cannot store standard input in " + os.TempDir(), Why: err.Error(),
		Next: "set TMPDIR to a directory with space for the whole backup",
	}
}

func (c *restoreCmd) runRestore(s *session.Session, id uint64, header *blixardv1.VMBackup, f io.Reader) error {
	name := cmp.Or(c.Name, header.GetName())
	b, err := backupfile.NewReader(f)
	if err != nil {
		return err
	}
	for _, ref := range header.GetImages() {
		if err := restoreImage(s, ref, b); err != nil {
			return err
		}
	}
	if header.GetMemory() != nil && c.Memory {
		return c.restoreWithMemory(s, id, name, header, b)
	}
	if err := limitCopies(s, header); err != nil {
		return err
	}
	spec, volumes := restoredSpec(name, header)
	dropSharesOfUsers(s, name, spec)
	host := c.Host
	for i, v := range volumes {
		volume, err := writeDisk(s, id, v, header.GetDisks()[i].GetDisk(), host, spec, b)
		if err != nil {
			return err
		}
		host = volume.GetStatus().GetNode()
		if count := header.Disks[i].Copies; count > 1 {
			update := &blixardv1.UpdateVolumeRequest{Name: v, Spec: &blixardv1.VolumeSpec{Copies: count}}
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

// dropSharesOfUsers removes the live shares of a restored VM. Otherwise the author of a backup would get any file of the user who restores it.
func dropSharesOfUsers(s *session.Session, name string, spec *blixardv1.VMSpec) {
	spec.Shares = slices.DeleteFunc(spec.Shares, func(share *blixardv1.Share) bool {
		if share.User != "" {
			fmt.Fprintf(s.Err, "Warning: the live share of %q at %q is not restored. 'blixard vm update %s --set shares=...' adds it.\n",
				share.Source, share.MountPoint, name)
		}
		return share.User != ""
	})
}

// limitCopies lowers the numbers of copies in the header of a backup to the number of hosts.
func limitCopies(s *session.Session, h *blixardv1.VMBackup) error {
	h.Spec = cmp.Or(h.Spec, &blixardv1.VMSpec{}) // the file is untrusted
	counts := []*uint32{&h.Spec.Copies}
	for _, d := range h.Disks {
		counts = append(counts, &d.Copies)
	}
	most := *slices.MaxFunc(counts, func(a, b *uint32) int { return cmp.Compare(*a, *b) })
	if most <= 1 {
		return nil
	}
	all, err := s.ListNodes(false)
	if err != nil {
		return err
	}
	hosts := uint32(len(slices.DeleteFunc(all.Nodes, func(n *blixardv1.Node) bool { return !n.GetStatus().GetHost() })))
	if most > hosts {
		fmt.Fprintf(s.Err, "Warning: the backup asks for %d copies, and gets %d, one for each host of this cluster.\n", most, hosts)
		for _, count := range counts {
			*count = min(*count, hosts)
		}
	}
	return nil
}

// restoredSpec returns the spec of a restored VM, in which the saved disks are volumes, and the
// names of these volumes.
func restoredSpec(name string, h *blixardv1.VMBackup) (*blixardv1.VMSpec, []string) {
	spec := proto.CloneOf(h.GetSpec())
	if len(spec.Interfaces) == 0 { // a backup has the effective spec
		spec.Interfaces = parseInterfaces([]string{noNetwork})
	}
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
		spec.Volumes = append(spec.Volumes, &blixardv1.VolumeMount{
			Volume: v, Disk: d.GetDisk(), ReadOnly: readOnly[d.GetDisk()], MountPoint: mountPoints[d.GetDisk()],
		})
		names = append(names, v)
	}
	if len(names) > 0 && spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE { // volumes are never replaced
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	}
	return spec, names
}

// restoreImage uploads the next image of a backup.
func restoreImage(s *session.Session, ref *blixardv1.ImageRef, b *backupfile.Reader) error {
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
	_, err = s.Upload(s.Context(), &blixardv1.UploadImageHeader{Digest: ref.GetDigest(), SizeBytes: ref.GetSizeBytes()}, f)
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
