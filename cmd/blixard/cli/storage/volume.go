package storage

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/rpc/resource"
)

// VolumeCmd is 'blixard volume'.
type VolumeCmd struct {
	Create  volumeCreateCmd  `cmd:"" names:"" help:"Create a volume, unless it exists."`
	Get     volumeGetCmd     `cmd:"" help:"Show a volume, its copies, and the VMs that use it."`
	List    volumeListCmd    `cmd:"" aliases:"ls" help:"List volumes, including orphaned volumes found on hosts."`
	Grow    volumeGrowCmd    `cmd:"" help:"Enlarge a volume. A running VM sees the new size at its next start."`
	Update  volumeUpdateCmd  `cmd:"" help:"Change the number of copies of a volume."`
	Recover volumeRecoverCmd `cmd:"" help:"Continue with an outdated copy of a volume. The writes that it lacks are lost."`
	Verify  volumeVerifyCmd  `cmd:"" help:"Compare the copies of a volume. Fails if they differ."`
	Repair  volumeRepairCmd  `cmd:"" help:"Keep the version of one host where the copies of a volume differ."`
	Delete  volumeDeleteCmd  `cmd:"" help:"Delete volumes that no VM uses, and their content."`
	Prune   volumePruneCmd   `cmd:"" docker:"" help:"Delete the unnamed volumes that no VM uses."`
	Rm      volumeDeleteCmd  `cmd:"" hidden:"" docker:"" names:"" help:"Delete volumes that no VM uses, and their content."`
	Inspect volumeInspectCmd `cmd:"" hidden:"" docker:"" help:"Show volumes with Docker's fields."`
}

type volumeCreateCmd struct {
	Name   string         `arg:"" optional:"" help:"Name of the volume (default: a random one)."`
	Size   *specfile.Size `placeholder:"SIZE" help:"Size, such as 10GiB (default: that of the volumes of 'blixard run')."`
	Format string         `placeholder:"FORMAT" help:"Disk format: raw or qcow2 (default raw)."`
	Host   string         `placeholder:"NODE" help:"Host that stores the volume (default: the host of its first VM)." predictor:"node"`
	Copies *uint32        `placeholder:"N" help:"Number of hosts that keep the volume, 1 to 3 (default 1)."`
	Label  []string       `sep:"none" placeholder:"KEY[=VALUE]" help:"Label of the volume. Repeatable."`
}

func (c *volumeCreateCmd) Run(s *session.Session) error {
	spec := &blixardv1.VolumeSpec{SizeBytes: draft.NewVolumeBytes}
	draft.SetIfGiven(&spec.SizeBytes, (*uint64)(c.Size))
	if err := cmp.Or(draft.EnumFlag(&spec.Format, "--format", c.Format), draft.CopiesFlag(&spec.Copies, "--copies", c.Copies)); err != nil {
		return err
	}
	request := &blixardv1.CreateVolumeRequest{Name: cmp.Or(c.Name, fmt.Sprintf("volume-%012x", rand.Uint64()>>16)), Spec: spec, Node: c.Host}
	request.Labels, request.Annotations = docker.ParseLabels(c.Label)
	return s.RunChange(func(id string) error {
		request.RequestId = id
		r, err := s.API.Volume.CreateVolume(s.Context(), request)
		if connect.CodeOf(err) == connect.CodeAlreadyExists && c.Name != "" {
			old, _ := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: c.Name})
			if old != nil && old.GetStatus().GetPhase() != blixardv1.VolumePhase_VOLUME_PHASE_DELETING {
				return c.showExisting(s, request, old)
			}
		}
		if err != nil {
			return err
		}
		return awaitCopiesAndShow(s, "create", r)
	})
}

// showExisting prints a volume that has the requested name, or returns an error if it differs from a flag.
func (c *volumeCreateCmd) showExisting(s *session.Session, want *blixardv1.CreateVolumeRequest, old *blixardv1.Volume) error {
	refuse := func(why, next string) error {
		return &failure.Failure{Code: failure.ExitConflict, What: "the volume " + c.Name + " already exists", Why: why, Next: next}
	}
	const rename = "choose another name, or remove the flag"
	format := cmp.Or(old.Spec.GetFormat(), blixardv1.VolumeFormat_VOLUME_FORMAT_RAW)
	copies := cmp.Or(old.Spec.GetCopies(), 1)
	size := old.Spec.GetSizeBytes()
	host := old.Status.GetNode()
	switch {
	case c.Size != nil && want.Spec.SizeBytes != size:
		return refuse("--size differs from its size, "+output.Size(size), rename+"; 'blixard volume grow "+c.Name+" --size SIZE' enlarges it")
	case c.Copies != nil && *c.Copies != copies:
		return refuse(fmt.Sprint("--copies differs from its copies, ", copies), fmt.Sprintf("blixard volume update %s --copies %d", c.Name, *c.Copies))
	case c.Format != "" && want.Spec.Format != format:
		return refuse("--format differs from its format, "+output.KebabCase(format.String(), "VOLUME_FORMAT_"), rename)
	case c.Host != "" && c.Host != host:
		return refuse("--host differs from its host, "+cmp.Or(host, "which is not chosen yet"), rename)
	}
	if len(c.Label) > 0 && !(maps.Equal(want.Labels, old.Labels) && maps.Equal(want.Annotations, old.Annotations)) {
		fmt.Fprintf(s.Err, "Warning: the volume %s already exists, and keeps its labels.\n", c.Name)
	}
	return showVolume(s, old)
}

type volumeUpdateCmd struct {
	Name   string `arg:"" help:"Name of the volume." predictor:"volume"`
	Copies uint32 `required:"" placeholder:"N" help:"Number of hosts that keep the volume, 1 to 3."`
}

func (c *volumeUpdateCmd) Run(s *session.Session) error {
	spec := &blixardv1.VolumeSpec{}
	if err := draft.CopiesFlag(&spec.Copies, "--copies", &c.Copies); err != nil {
		return err
	}
	return s.RunChange(func(id string) error {
		r, err := s.API.Volume.UpdateVolume(s.Context(), &blixardv1.UpdateVolumeRequest{RequestId: id, Name: c.Name, Spec: spec})
		if err != nil {
			return err
		}
		return awaitCopiesAndShow(s, "update", r)
	})
}

type volumeRecoverCmd struct {
	Name string `arg:"" help:"Name of the volume." predictor:"volume"`
	From string `required:"" placeholder:"NODE" help:"Host whose copy becomes the writer." predictor:"node"`
}

// recoverTimeout is the default --timeout of a recovery: the longest long lease, plus a margin.
const recoverTimeout = 30 * time.Hour

func (c *volumeRecoverCmd) Run(s *session.Session) error {
	v, err := s.API.Volume.RecoverVolume(s.Context(), &blixardv1.RecoverVolumeRequest{Name: c.Name, Node: c.From, ValidateOnly: true})
	if err != nil {
		return err
	}
	if !s.Yes && !s.IsInteractive() {
		return &failure.Failure{Code: failure.ExitUsage, What: "volume " + c.Name + " was not recovered",
			Why:  "the writes that the copy on " + c.From + " lacks would be lost",
			Next: fmt.Sprintf("to accept that, run 'blixard volume recover %s --from %s --yes'", c.Name, c.From)}
	}
	if err := s.Confirm(fmt.Sprintf("Continue with the copy of volume %s on %s? The writes that it lacks are lost.", c.Name, c.From)); err != nil {
		return err
	}
	return s.RunChange(func(id string) error {
		v, err := s.API.Volume.RecoverVolume(s.Context(), &blixardv1.RecoverVolumeRequest{RequestId: id, Name: c.Name, Uid: v.Uid, Node: c.From})
		if err == nil && s.Flags.Wait {
			s.ExtendTimeout(recoverTimeout)
			v, err = volumeWait(s, "recover", v, c.isRecovered).Await(s)
		}
		if err != nil {
			return err
		}
		return showVolume(s, v)
	})
}

func (c *volumeRecoverCmd) isRecovered(v *blixardv1.Volume) (bool, error) {
	switch st := v.GetStatus(); {
	case v == nil:
		return volumeReady(v)
	case st.GetReplication().GetRecoverFrom() == c.From:
		return false, nil
	case st.GetNode() == c.From:
		return true, nil
	}
	return false, &failure.Failure{Code: failure.ExitConflict, What: fmt.Sprintf("volume %s was not recovered from %s", c.Name, c.From),
		Why: "its copies have changed during the wait: " + vmview.CopiesText(v.Status.Node, v.Status.Replication), Next: "blixard volume get " + c.Name}
}

type volumeGrowCmd struct {
	Name string        `arg:"" help:"Name of the volume." predictor:"volume"`
	Size specfile.Size `required:"" placeholder:"SIZE" help:"New size, such as 20GiB."`
}

func (c *volumeGrowCmd) Run(s *session.Session) error {
	return s.RunChange(func(id string) error {
		r, err := s.API.Volume.UpdateVolume(s.Context(), &blixardv1.UpdateVolumeRequest{
			RequestId: id, Name: c.Name, Spec: &blixardv1.VolumeSpec{SizeBytes: uint64(c.Size)},
		})
		if err != nil {
			return err
		}
		return awaitAndShowVolume(s, "grow", r)
	})
}

type volumeDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of volumes." predictor:"volume"`
	Force bool     `short:"f" help:"Ignore missing volumes."`
}

func (c *volumeDeleteCmd) Run(s *session.Session) error {
	what := "Delete volume " + c.Names[0] + " and its content?"
	if k := len(c.Names); k > 1 {
		what = fmt.Sprintf("Delete %d volumes and their content?", k)
	}
	if err := s.Confirm(what); err != nil {
		return err
	}
	return deleteVolumes(s, c.Names, nil, c.Force)
}

// deleteVolumes deletes volumes. A name that is in uids must have that uid.
func deleteVolumes(s *session.Session, names []string, uids map[string]string, mayBeMissing bool) error {
	return s.ChangeAll(names, nil, func(id, name string) (*session.Change, error) {
		r, err := s.API.Volume.DeleteVolume(s.Context(), &blixardv1.DeleteVolumeRequest{RequestId: id, Name: name, Uid: uids[name]})
		if mayBeMissing && connect.CodeOf(err) == connect.CodeNotFound {
			return session.Completed(output.Result{Message: &blixardv1.Volume{Name: name}, Text: "Volume " + name + " does not exist\n"}), nil
		} else if err != nil {
			return nil, err
		}
		w := volumeWait(s, "delete", r, func(v *blixardv1.Volume) (bool, error) { return v == nil, nil })
		return w.Change(func(complete bool) output.Result {
			if complete && s.Format.IsTable() {
				return output.Result{Text: fmt.Sprintf("Volume %s is deleted\n", name)}
			}
			return output.Result{Message: r, Table: volumeDetails(r)}
		}), nil
	})
}

type volumeGetCmd struct {
	Name  string `arg:"" help:"Name of the volume." predictor:"volume"`
	Stale bool   `help:"Read the local state of the server, which may lag behind."`
}

func (c *volumeGetCmd) Run(s *session.Session) error {
	r, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	return showVolume(s, r)
}

type volumeListCmd struct {
	Quiet  bool     `short:"q" help:"Print only the names."`
	Filter []string `short:"f" sep:"none" placeholder:"KEY=VALUE" help:"Only volumes with this name or label, or dangling=true. Repeatable."`
	Stale  bool     `help:"Read the local state of the server, which may lag behind."`
}

func (c *volumeListCmd) Run(s *session.Session) error {
	all, err := s.ListVolumes(c.Stale)
	if err != nil {
		return err
	}
	all.Volumes, err = docker.VolumeFilters.Filter(all.Volumes, c.Filter)
	if err != nil {
		return err
	}
	if c.Quiet {
		s.Format = output.FormatName
	}
	stopped := map[string]bool{}
	if s.Format.IsTable() && slices.ContainsFunc(all.Volumes, func(v *blixardv1.Volume) bool { return len(v.GetStatus().GetUsers()) > 0 }) {
		vms, err := s.ListVMs(nil, c.Stale)
		if err != nil {
			return err
		}
		for _, vm := range vms.Vms {
			stopped[vm.Name] = docker.HasEnded(vm)
		}
	}
	tab := volumeTable(stopped, all.GetVolumes()...)
	for _, v := range all.GetVolumes() {
		r := v.GetStatus().GetReplication()
		tab.Notes = append(tab.Notes, vmview.FaultNotes(v.GetName(), r)...)
		if has := len(r.GetCopies()); has > 0 && has < int(r.WantedCopies) {
			tab.Notes = append(tab.Notes, vmview.ShortageNote(v.GetName(), r))
		}
	}
	for _, v := range all.GetOrphanedVolumes() {
		tab.Notes = append(tab.Notes, fmt.Sprintf("%s has an orphaned volume: %s, named %s, %s. 'blixard disk attach %[1]s/%[2]s NAME' adds it to the cluster, "+
			"and 'blixard disk delete %[1]s/%[2]s' deletes it",
			v.GetNode(), v.GetId(), cmp.Or(v.GetName(), "?"), output.Size(v.GetSizeBytes())))
	}
	return s.Print(all, tab)
}

// awaitAndShowVolume waits until a changed volume is ready, if --wait is set, and prints it.
func awaitAndShowVolume(s *session.Session, what string, v *blixardv1.Volume) error {
	if s.Flags.Wait {
		var err error
		if v, err = volumeWait(s, what, v, volumeReady).Await(s); err != nil {
			return err
		}
	}
	return showVolume(s, v)
}

// awaitCopiesAndShow is awaitAndShowVolume, but also waits for the copies that are catching up.
func awaitCopiesAndShow(s *session.Session, what string, v *blixardv1.Volume) (err error) {
	s.WarnWithoutFailover(v.GetSpec().GetCopies())
	if s.Flags.Wait {
		progress := ""
		v, err = volumeWait(s, what, v, func(v *blixardv1.Volume) (bool, error) {
			if r := v.GetStatus().GetReplication(); resource.IsCopying(r) {
				progress = s.CopyProgress(progress, vmview.CopiesText("", r))
				return false, nil
			}
			return volumeReady(v)
		}).Await(s)
	}
	if err != nil {
		return err
	}
	return showVolume(s, v)
}

// volumeReady reports whether a volume is ready, or its host has nothing more to do.
func volumeReady(v *blixardv1.Volume) (bool, error) {
	switch v.GetStatus().GetPhase() {
	case blixardv1.VolumePhase_VOLUME_PHASE_UNSPECIFIED, blixardv1.VolumePhase_VOLUME_PHASE_DELETING:
		return false, &failure.Failure{Code: failure.ExitConflict, What: "the volume is gone", Why: session.GoneReason}
	case blixardv1.VolumePhase_VOLUME_PHASE_FAILED, blixardv1.VolumePhase_VOLUME_PHASE_LOST:
		return false, &failure.Failure{Code: failure.ExitError, What: fmt.Sprintf("volume %s has a problem", v.GetName()), Why: v.GetStatus().GetMessage(),
			Next: "the host retries; blixard volume get " + v.GetName() + " shows the progress"}
	case blixardv1.VolumePhase_VOLUME_PHASE_WAITING:
		return true, nil
	case blixardv1.VolumePhase_VOLUME_PHASE_READY:
		return v.GetStatus().GetSizeBytes() >= v.GetSpec().GetSizeBytes() || len(v.GetStatus().GetUsers()) > 0, nil
	}
	return false, nil
}

func volumeWait(s *session.Session, what string, v *blixardv1.Volume, done func(*blixardv1.Volume) (bool, error)) *session.Wait[*blixardv1.Volume] {
	return session.NewWait(what+" volume "+v.GetName(), "blixard volume get "+v.GetName(), func() (*blixardv1.Volume, error) {
		r, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: v.GetName()})
		if err != nil || r.GetUid() != v.GetUid() {
			return nil, err
		}
		return r, nil
	}, func(v *blixardv1.Volume) (string, bool, error) {
		ended, err := done(v)
		switch r := v.GetStatus().GetReplication(); {
		case r.GetRecoverFrom() != "":
			return vmview.RecoveryText(r), ended, err
		case resource.IsCopying(r), isVerifying(r), r.GetRepairFrom() != "":
			return vmview.CopiesText("", r), ended, err
		}
		return strings.TrimSuffix(volumePhase(v)+": "+v.GetStatus().GetMessage(), ": "), ended, err
	})
}

func showVolume(s *session.Session, v *blixardv1.Volume) error {
	return s.Print(v, volumeDetails(v))
}

// volumeDetails returns a table of one volume with notes.
func volumeDetails(v *blixardv1.Volume) output.Table {
	t := volumeTable(nil, v)
	if m := v.GetStatus().GetMessage(); m != "" {
		t.Notes = append(t.Notes, m)
	}
	r := v.GetStatus().GetReplication()
	t.Notes = append(t.Notes, vmview.ReplicationNotes(v.GetName(), r)...)
	if vm := r.GetRestartVm(); vm != "" {
		t.Notes = append(t.Notes, vmview.RestartNote(vm))
	}
	return t
}

// volumeTable returns a table of volumes, and marks the users that are stopped.
func volumeTable(stopped map[string]bool, list ...*blixardv1.Volume) output.Table {
	t := output.Table{Head: []string{"NAME", "SIZE", "COPIES", "USED BY", "STATE", "AGE"}, Wide: []string{"FORMAT", "UID", "MESSAGE"}}
	for _, v := range list {
		var users []string
		for _, u := range v.GetStatus().GetUsers() {
			text := u.GetVm()
			if u.GetReadOnly() {
				text += ":ro"
			}
			if stopped[u.GetVm()] {
				text += " (stopped)"
			}
			users = append(users, text)
		}
		t.AddRow(v.GetName(),
			v.GetName(), output.Size(v.GetSpec().GetSizeBytes()), vmview.CopiesText(v.GetStatus().GetNode(), v.GetStatus().GetReplication()),
			strings.Join(users, " "), volumePhase(v), output.Age(v.GetCreateTime()),
			output.KebabCase(v.GetSpec().GetFormat().String(), "VOLUME_FORMAT_"), v.GetUid(), v.GetStatus().GetMessage(),
		)
	}
	return t
}

func volumePhase(v *blixardv1.Volume) string {
	return output.KebabCase(v.GetStatus().GetPhase().String(), "VOLUME_PHASE_")
}
