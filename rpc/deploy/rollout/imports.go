package rollout

import (
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// ImportAnnotation marks a volume of 'blixard volume import', or from the trash. The value is the time of the last import in
	// RFC 3339, or ImportUnfinished.
	ImportAnnotation = "blixard/imported"
	// ImportUnfinished means that the import which has created the volume still runs, or was killed.
	ImportUnfinished = "unfinished"
)

// adoptVolume makes an imported volume a part of the project, as if a deploy had created it.
func (p *Plan) adoptVolume(volume *blixardv1.Volume) {
	p.updateVolume(volume, &blixardv1.UpdateVolumeRequest{Project: p.Project.Name, Annotations: p.annotate(nil), UpdateMask: recordMask()})
	p.adopted = append(p.adopted, volume.Name)
	p.Notes = append(p.Notes, "The volume "+volume.Name+" keeps its data, and becomes a part of the project.")
}

// postponesVolume reports whether a missing volume can only be for a skipped service. The first deploy of that service
// must find the volume missing, or it would not offer the import.
func (p *Plan) postponesVolume(name string) bool {
	isMounted := slices.ContainsFunc(p.Project.Services, func(s *Service) bool { return mounts(s.Spec, name) })
	if oneOff := p.Project.OneOff; oneOff != nil && mounts(oneOff.Spec, name) {
		return false
	}
	return len(p.Project.Skipped) > 0 && !isMounted && named(p.cluster.Volumes, name) == nil
}

// warnOfMisnamedImport warns if the data for a new volume seem to be imported under its short name in the compose file.
func (p *Plan) warnOfMisnamedImport(name string) {
	other := named(p.cluster.Volumes, strings.TrimPrefix(name, p.Project.Name+"_"))
	if other.GetAnnotations()[ImportAnnotation] != "" && len(other.Status.GetUsers()) == 0 {
		addOnce(&p.Warnings, "The volume %s begins empty. If it should have the files of the imported volume %s, import them as %[1]s.", name, other.Name)
	}
}

// Replica returns the number of the VM in its service, from 1.
func (c *Change) Replica() int { return c.record.Replica }

// NewVolumeAt returns the volume that a VM gets at a path, or "" if that volume exists or the path gets none. While
// the cluster lacks the VM's image, each path without a mount counts as a VOLUME of that image.
func (p *Plan) NewVolumeAt(c *Change, path string) string {
	name := find(c.Spec.Volumes, func(m *blixardv1.VolumeMount) bool { return m.MountPoint == path }).GetVolume()

	container := c.Spec.GetImage()
	lacksImage := container != nil && p.cluster.Images[container.Reference] == nil
	if lacksImage && !hasMountAt(c.Spec, path) {
		name = p.unnamedVolume(c, path)
	}

	if named(p.cluster.Volumes, name) != nil {
		return ""
	}
	return name
}
