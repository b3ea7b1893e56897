package rollout

import (
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The old VM of a replica shows which volumes have its data. After the deletion of a project there is none, so the volumes must show that themselves.

// unnamedAnnotation has REPLICA:PATH for an unnamed volume.
const unnamedAnnotation = "blixard/unnamed"

// unnamedVolumeAt returns the declaration of a replica's unnamed volume.
func (c *Change) unnamedVolumeAt(path string) Resource[*blixardv1.CreateVolumeRequest] {
	annotations := map[string]string{unnamedAnnotation: c.replicaName() + ":" + path}
	return Resource[*blixardv1.CreateVolumeRequest]{Create: &blixardv1.CreateVolumeRequest{Annotations: annotations}}
}

// warnOfLeftVolumes warns if a replica without a VM gets an empty volume, and would no longer use one that has its data.
func (p *Plan) warnOfLeftVolumes(c *Change) {
	all := flatten(c.Spec).Volumes
	empty := find(all, func(m *blixardv1.VolumeMount) bool { return named(p.cluster.Volumes, m.Volume) == nil })
	if c.earlier() != nil || empty == nil {
		return
	}

	for _, volume := range p.cluster.Volumes {
		if !p.owns(volume) || mounts(c.Spec, volume.Name) {
			continue
		}

		wasPerReplica := slices.ContainsFunc(all, func(m *blixardv1.VolumeMount) bool { return c.ownVolume(m.Volume) == volume.Name })
		if wasPerReplica || p.dropsUnnamed(c, volume) {
			addOnce(&p.Warnings, "%s gets the empty volume %s, and no longer uses %s, which has its data.", c.Name, empty.Volume, volume.Name)
		}
	}
}

// dropsUnnamed reports whether a volume is an unnamed one of a replica that no longer has any at that path.
func (p *Plan) dropsUnnamed(c *Change, volume *blixardv1.Volume) bool {
	path, isOfReplica := strings.CutPrefix(volume.Annotations[unnamedAnnotation], c.replicaName()+":")

	// The plan is made again when the cluster has the image, and with it the paths.
	hasImage := p.cluster.Images[c.Spec.GetImage().GetReference()] != nil
	isSuccessor := func(m *blixardv1.VolumeMount) bool {
		return m.MountPoint == path && strings.HasPrefix(m.Disk, unnamedDisk)
	}
	return isOfReplica && hasImage && !slices.ContainsFunc(c.Spec.Volumes, isSuccessor)
}
