package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *VolumeCreateCmd) Run(s *session) error {
	spec := &blixardv1.VolumeSpec{SizeBytes: c.Size << 20}
	if err := enumFlag(&spec.Format, "--format", c.Format); err != nil {
		return err
	}
	return s.runChange(func(id string) error {
		r, err := s.API.Volume.CreateVolume(s.ctx, &blixardv1.CreateVolumeRequest{RequestId: id, Name: c.Name, Spec: spec, Node: c.Host})
		if err != nil {
			return err
		}
		return s.awaitAndShowVolume("create", r)
	})
}

func (c *VolumeGrowCmd) Run(s *session) error {
	return s.runChange(func(id string) error {
		r, err := s.API.Volume.UpdateVolume(s.ctx, &blixardv1.UpdateVolumeRequest{RequestId: id, Name: c.Name, Spec: &blixardv1.VolumeSpec{SizeBytes: c.Size << 20}})
		if err != nil {
			return err
		}
		return s.awaitAndShowVolume("grow", r)
	})
}

func (c *VolumeDeleteCmd) Run(g *Globals, t *terminal, s *session) error {
	what := "Delete volume " + c.Names[0] + " and its content?"
	if k := len(c.Names); k > 1 {
		what = fmt.Sprintf("Delete %d volumes and their content?", k)
	}
	if err := t.confirm(g, what); err != nil {
		return err
	}
	return s.changeAll(c.Names, nil, func(id, name string) (*acceptedChange, error) {
		r, err := s.API.Volume.DeleteVolume(s.ctx, &blixardv1.DeleteVolumeRequest{RequestId: id, Name: name})
		if err != nil {
			return nil, err
		}
		w := s.volumeWait("delete", r, func(v *blixardv1.Volume) (bool, error) { return v == nil, nil })
		return &acceptedChange{wait: &w.wait, show: func() commandOutput {
			if w.ended && (g.Output == "table" || g.Output == "wide") {
				return commandOutput{text: fmt.Sprintf("Volume %s is deleted\n", name)}
			}
			return commandOutput{message: r, table: volumeDetails(r)}
		}}, nil
	})
}

func (c *VolumeGetCmd) Run(s *session) error {
	r, err := s.API.Volume.GetVolume(s.ctx, &blixardv1.GetVolumeRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	return s.showVolume(r)
}

func (c *VolumeListCmd) Run(g *Globals, s *session) error {
	all, err := s.listVolumes(c.Stale)
	if err != nil {
		return err
	}
	return s.printResult(g, all, func() table {
		tab := volumeTable(all.GetVolumes(), time.Now())
		for _, v := range all.GetUnknownVolumes() {
			tab.notes = append(tab.notes, fmt.Sprintf("%s has an unknown volume: %s, named %s, %s. 'blixard disk attach %s NAME' adds it to the cluster",
				v.GetNode(), v.GetId(), cmp.Or(v.GetName(), "?"), sizeText(v.GetSizeBytes()), v.GetId()))
		}
		return tab
	})
}

func (s *session) listVolumes(stale bool) (*blixardv1.ListVolumesResponse, error) {
	return fetchAllPages(func(token string) (*blixardv1.ListVolumesResponse, error) {
		return s.API.Volume.ListVolumes(s.ctx, &blixardv1.ListVolumesRequest{PageToken: token, Stale: stale})
	})
}

// awaitAndShowVolume waits until a changed volume is ready, if --wait is set, and prints it.
func (s *session) awaitAndShowVolume(what string, v *blixardv1.Volume) error {
	if s.g.Wait {
		var err error
		if v, err = awaitChange(s, s.volumeWait(what, v, volumeReady)); err != nil {
			return err
		}
	}
	return s.showVolume(v)
}

// volumeReady reports whether a volume is ready, or its host has nothing more to do.
func volumeReady(v *blixardv1.Volume) (bool, error) {
	switch v.GetStatus().GetPhase() {
	case blixardv1.VolumePhase_VOLUME_PHASE_UNSPECIFIED, blixardv1.VolumePhase_VOLUME_PHASE_DELETING:
		return false, &failure.Failure{Code: failure.ExitConflict, What: "the volume is gone", Why: errGone.Error()}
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

func (s *session) volumeWait(what string, v *blixardv1.Volume, done func(*blixardv1.Volume) (bool, error)) *waitFor[*blixardv1.Volume] {
	return newWait(what+" volume "+v.GetName(), "blixard volume get "+v.GetName(), func() (*blixardv1.Volume, error) {
		r, err := s.API.Volume.GetVolume(s.ctx, &blixardv1.GetVolumeRequest{Name: v.GetName()})
		if err != nil || r.GetUid() != v.GetUid() {
			return nil, err
		}
		return r, nil
	}, func(v *blixardv1.Volume) (string, bool, error) {
		ended, err := done(v)
		return strings.TrimSuffix(volumePhase(v)+": "+v.GetStatus().GetMessage(), ": "), ended, err
	})
}

func (s *session) showVolume(v *blixardv1.Volume) error {
	return s.printResult(s.g, v, func() table { return volumeDetails(v) })
}

// volumeDetails returns a table of one volume with notes.
func volumeDetails(v *blixardv1.Volume) table {
	t := volumeTable([]*blixardv1.Volume{v}, time.Now())
	if m := v.GetStatus().GetMessage(); m != "" {
		t.notes = append(t.notes, m)
	}
	return t
}

func volumeTable(list []*blixardv1.Volume, now time.Time) table {
	t := table{head: []string{"NAME", "SIZE", "FORMAT", "HOST", "STATE", "USED BY", "AGE"}, wide: []string{"UID", "MESSAGE"}}
	for _, v := range list {
		var by []string
		for _, u := range v.GetStatus().GetUsers() {
			text := u.GetVm()
			if u.GetReadOnly() {
				text += ":ro"
			}
			by = append(by, text)
		}
		t.names = append(t.names, v.GetName())
		t.rows = append(t.rows, []string{
			v.GetName(), sizeText(v.GetSpec().GetSizeBytes()), kebabCase(v.GetSpec().GetFormat().String(), "VOLUME_FORMAT_"), v.GetStatus().GetNode(), volumePhase(v),
			strings.Join(by, " "), ageText(v.GetCreateTime(), now), v.GetUid(), v.GetStatus().GetMessage(),
		})
	}
	return t
}

func volumePhase(v *blixardv1.Volume) string {
	return kebabCase(v.GetStatus().GetPhase().String(), "VOLUME_PHASE_")
}

// parseMount reads NAME[:ro].
func parseMount(text string) (*logv1.VolumeMount, error) {
	name, how, said := strings.Cut(text, ":")
	if name == "" || said && how != "ro" && how != "rw" {
		return nil, errors.New("want NAME, or NAME:ro")
	}
	return &logv1.VolumeMount{Volume: name, ReadOnly: how == "ro"}, nil
}

// applyVolumes adds the volumes of --volume to those that a spec already has.
func (c *SpecFlags) applyVolumes(s *logv1.VMSpec) error {
	for _, text := range c.Volume {
		m, err := parseMount(text)
		if err != nil {
			return failure.Usagef("--volume %s: %v", text, err)
		}
		i := slices.IndexFunc(s.Volumes, func(o *logv1.VolumeMount) bool { return o.Volume == m.Volume })
		if i >= 0 {
			s.Volumes[i].ReadOnly = m.ReadOnly
			continue
		}
		s.Volumes = append(s.Volumes, m)
	}
	return nil
}

// detachVolumes removes the volumes of --detach from a spec.
func (c *VMUpdateCmd) detachVolumes(s *logv1.VMSpec) error {
	for _, name := range c.Detach {
		i := slices.IndexFunc(s.Volumes, func(o *logv1.VolumeMount) bool { return o.Volume == name })
		if i < 0 {
			return failure.Usagef("--detach %s: the VM has no such volume", name)
		}
		s.Volumes = slices.Delete(s.Volumes, i, i+1)
	}
	return nil
}

// volumeNotes returns a line for each volume of a VM.
func volumeNotes(vm *blixardv1.VM) (notes []string) {
	for _, m := range vm.GetEffectiveSpec().GetVolumes() {
		note := "Volume " + m.GetVolume()
		if m.GetDisk() != m.GetVolume() {
			note += ", attached as disk " + m.GetDisk()
		}
		if m.GetReadOnly() {
			note += ", read-only"
		}
		notes = append(notes, note)
	}
	for _, h := range vm.GetStatus().GetVolumes() {
		if h.GetDetaching() {
			notes = append(notes, fmt.Sprintf("Volume %s belongs to an earlier spec, and is released at the next start (blixard vm restart %s)", h.GetVolume(), vm.GetName()))
		}
	}
	return notes
}

// deletedVMVolumesText lists which volumes of a deleted VM are kept, and which are deleted.
func deletedVMVolumesText(vm *blixardv1.VM, deleted bool) (text string) {
	var kept, gone []string
	for _, h := range vm.GetStatus().GetVolumes() {
		list := &kept
		if deleted && !h.GetReadOnly() && !h.GetDetaching() {
			list = &gone
		}
		if !slices.Contains(*list, h.GetVolume()) {
			*list = append(*list, h.GetVolume())
		}
	}
	if len(gone) > 0 {
		text += fmt.Sprintf("Deleted, unless another VM uses it: volume %s\n", strings.Join(gone, ", volume "))
	}
	if len(kept) > 0 {
		text += fmt.Sprintf("Kept: volume %s. 'blixard volume delete %s' deletes them\n", strings.Join(kept, ", volume "), strings.Join(kept, " "))
	}
	return text
}
