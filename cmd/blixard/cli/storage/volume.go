package storage

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/specfile"
)

// VolumeCmd is 'blixard volume'.
type VolumeCmd struct {
	Create volumeCreateCmd `cmd:"" help:"Create a volume."`
	Get    volumeGetCmd    `cmd:"" help:"Show a volume and the VMs that use it."`
	List   volumeListCmd   `cmd:"" aliases:"ls" help:"List volumes, including unknown volumes found on hosts."`
	Grow   volumeGrowCmd   `cmd:"" help:"Enlarge a volume. A running VM sees the new size at its next start."`
	Delete volumeDeleteCmd `cmd:"" aliases:"rm" help:"Delete volumes that no VM uses, and their content."`
}

type volumeCreateCmd struct {
	Name   string        `arg:"" help:"Name of the volume."`
	Size   specfile.Size `required:"" placeholder:"SIZE" help:"Size, such as 10GiB."`
	Format string        `placeholder:"FORMAT" help:"Disk format: raw or qcow2 (default raw)."`
	Host   string        `placeholder:"NODE" help:"Host that stores the volume (default: the host of its first VM)." predictor:"node"`
}

func (c *volumeCreateCmd) Run(s *session.Session) error {
	spec := &blixardv1.VolumeSpec{SizeBytes: uint64(c.Size)}
	if err := draft.EnumFlag(&spec.Format, "--format", c.Format); err != nil {
		return err
	}
	return s.RunChange(func(id string) error {
		r, err := s.API.Volume.CreateVolume(s.Context(), &blixardv1.CreateVolumeRequest{RequestId: id, Name: c.Name, Spec: spec, Node: c.Host})
		if err != nil {
			return err
		}
		return awaitAndShowVolume(s, "create", r)
	})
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
}

func (c *volumeDeleteCmd) Run(s *session.Session) error {
	what := "Delete volume " + c.Names[0] + " and its content?"
	if k := len(c.Names); k > 1 {
		what = fmt.Sprintf("Delete %d volumes and their content?", k)
	}
	if err := s.Confirm(what); err != nil {
		return err
	}
	return s.ChangeAll(c.Names, nil, func(id, name string) (*session.Change, error) {
		r, err := s.API.Volume.DeleteVolume(s.Context(), &blixardv1.DeleteVolumeRequest{RequestId: id, Name: name})
		if err != nil {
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
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

func (c *volumeGetCmd) Run(s *session.Session) error {
	r, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	return showVolume(s, r)
}

type volumeListCmd struct {
	Stale bool `help:"Read the local copy of the server, which may lag behind."`
}

func (c *volumeListCmd) Run(s *session.Session) error {
	all, err := s.ListVolumes(c.Stale)
	if err != nil {
		return err
	}
	tab := volumeTable(all.GetVolumes()...)
	for _, v := range all.GetUnknownVolumes() {
		tab.Notes = append(tab.Notes, fmt.Sprintf("%s has an unknown volume: %s, named %s, %s. 'blixard disk attach %s NAME' adds it to the cluster",
			v.GetNode(), v.GetId(), cmp.Or(v.GetName(), "?"), output.Size(v.GetSizeBytes()), v.GetId()))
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
		return strings.TrimSuffix(volumePhase(v)+": "+v.GetStatus().GetMessage(), ": "), ended, err
	})
}

func showVolume(s *session.Session, v *blixardv1.Volume) error {
	return s.Print(v, volumeDetails(v))
}

// volumeDetails returns a table of one volume with notes.
func volumeDetails(v *blixardv1.Volume) output.Table {
	t := volumeTable(v)
	if m := v.GetStatus().GetMessage(); m != "" {
		t.Notes = append(t.Notes, m)
	}
	return t
}

func volumeTable(list ...*blixardv1.Volume) output.Table {
	t := output.Table{Head: []string{"NAME", "SIZE", "FORMAT", "HOST", "STATE", "USED BY", "AGE"}, Wide: []string{"UID", "MESSAGE"}}
	for _, v := range list {
		var users []string
		for _, u := range v.GetStatus().GetUsers() {
			text := u.GetVm()
			if u.GetReadOnly() {
				text += ":ro"
			}
			users = append(users, text)
		}
		t.AddRow(v.GetName(),
			v.GetName(), output.Size(v.GetSpec().GetSizeBytes()), output.KebabCase(v.GetSpec().GetFormat().String(), "VOLUME_FORMAT_"),
			v.GetStatus().GetNode(), volumePhase(v),
			strings.Join(users, " "), output.Age(v.GetCreateTime()), v.GetUid(), v.GetStatus().GetMessage(),
		)
	}
	return t
}

func volumePhase(v *blixardv1.Volume) string {
	return output.KebabCase(v.GetStatus().GetPhase().String(), "VOLUME_PHASE_")
}
