package rollout

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	// secretAnnotation has the name that the source uses for a secret.
	secretAnnotation = "blixard/version-of"
	// unnamedDisk begins the name of the disk of an unnamed volume.
	unnamedDisk = "unnamed-"
)

// IsVersionOf reports whether a secret has a value that a project's secret has or had. A new value gets a new name, such as
// NAME.2. So it changes the specs of its users, and a rollback finds the old value.
func IsVersionOf(s *blixardv1.Secret, project, name string) bool {
	return s.Annotations[vmspec.ProjectAnnotation] == project && s.Annotations[secretAnnotation] == name
}

func (p *Plan) owns(annotations map[string]string) bool {
	return p.Project.Name != "" && annotations[vmspec.ProjectAnnotation] == p.Project.Name
}

func (p *Plan) annotate(own map[string]string) map[string]string {
	return Record{Release: Release{Owner: p.Options.Owner}}.annotate(p.Project.Name, own)
}

func missingExternal(kind, name string) error {
	return refuse(fmt.Sprintf("run 'blixard %s create %s'", kind, name), "the external %s %s does not exist", kind, name)
}

func (p *Plan) planResources() error {
	for _, n := range p.Project.Networks {
		req := proto.CloneOf(n.Create)
		switch old := named(p.cluster.Networks, req.Name); {
		case old == nil && n.External:
			return missingExternal("network", req.Name)
		case old == nil:
			req.Annotations = p.annotate(req.Annotations)
			p.Setup = append(p.Setup, req)
		case !n.External && !hasSettings(old.Spec, req.Spec):
			return refuse("give the network another name", "the network %s exists with other settings, which a deploy can't change", req.Name)
		case !n.External && p.owns(old.Annotations) && len(differing("", old.Labels, req.Labels)) > 0:
			p.Setup = append(p.Setup, &blixardv1.UpdateNetworkRequest{Name: old.Name, Uid: old.Uid, Labels: req.Labels})
		}
	}
	for _, s := range p.Project.Secrets {
		name := s.Create.Name
		if s.External && named(p.cluster.Secrets, name) == nil {
			return missingExternal("secret", name)
		}
		p.secrets[name] = p.cluster.CurrentSecrets[name]
		if s.External || p.secrets[name] != "" {
			continue
		}
		req := proto.CloneOf(s.Create)
		for n := 2; named(p.cluster.Secrets, req.Name) != nil || req.Name != name && declared(p.Project.Secrets, req.Name).Create != nil; n++ {
			req.Name = fmt.Sprint(shorten(name, 58), ".", n)
		}
		req.Annotations = p.annotate(req.Annotations)
		req.Annotations[secretAnnotation] = name
		p.secrets[name] = req.Name
		p.Setup = append(p.Setup, req)
	}
	for _, v := range filter(p.Project.Volumes, func(v Resource[*blixardv1.CreateVolumeRequest]) bool { return !v.PerReplica }) {
		if err := p.planVolume(v.Create.Name, v); err != nil {
			return err
		}
	}
	return nil
}

func declared[T interface{ GetName() string }](list []Resource[T], name string) Resource[T] {
	return find(list, func(r Resource[T]) bool { return r.Create.GetName() == name })
}

// hasSettings reports whether a network is as wanted. An admin may have opened further ports of the hosts.
func hasSettings(old, wanted *blixardv1.NetworkSpec) bool {
	isClosed := func(r *blixardv1.PortRange) bool {
		return !slices.ContainsFunc(old.GetHostPorts(), func(o *blixardv1.PortRange) bool { return o.Port == r.Port && max(o.Count, 1) >= r.Count })
	}
	return old.GetInternal() == wanted.GetInternal() && old.GetBridge() == wanted.GetBridge() && slices.Equal(old.GetDns(), wanted.GetDns()) &&
		cmp.Or(wanted.GetCidr(), old.GetCidr()) == old.GetCidr() && cmp.Or(wanted.GetGateway(), old.GetGateway()) == old.GetGateway() &&
		!slices.ContainsFunc(wanted.GetHostPorts(), isClosed)
}

// shorten returns a name of at most limit bytes that differs for different names.
func shorten(name string, limit int) string {
	if len(name) <= limit {
		return name
	}
	return fmt.Sprintf("%s-%.4x", name[:limit-9], sha256.Sum256([]byte(name)))
}

func (p *Plan) planVolume(name string, v Resource[*blixardv1.CreateVolumeRequest]) error {
	if slices.Contains(p.volumes, name) {
		return nil
	}
	p.volumes = append(p.volumes, name)
	old := named(p.cluster.Volumes, name)
	spec := v.Create.GetSpec()
	update := func(req *blixardv1.UpdateVolumeRequest) {
		req.Name = name
		req.Uid = old.Uid
		p.Setup = append(p.Setup, req)
	}
	switch other := old.GetAnnotations()[vmspec.ProjectAnnotation]; {
	case old.GetStatus().GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_DELETING:
		return refuseFor(VolumeIsDeleting, "deploy again when it is gone", "the volume %s is being deleted", name)
	case old == nil && v.External:
		return missingExternal("volume", name)
	case old == nil:
		spec = &blixardv1.VolumeSpec{SizeBytes: cmp.Or(spec.GetSizeBytes(), vmspec.DefaultSparseMiB<<20), Format: spec.GetFormat(), Copies: spec.GetCopies()}
		p.Setup = append(p.Setup, &blixardv1.CreateVolumeRequest{
			Name: name, Spec: spec, Labels: v.Create.GetLabels(), Annotations: p.annotate(v.Create.GetAnnotations())})
	case v.External && p.owns(old.Annotations): // a later deploy may lack the source
		update(&blixardv1.UpdateVolumeRequest{UpdateMask: recordMask()})
	case v.External:
	case other != "" && other != p.Project.Name:
		return refuse("rename the volume, or declare it as external", "the volume %s belongs to the project %s", name, other)
	case other == "": // counts as external
	case spec.GetSizeBytes() != 0 && spec.SizeBytes < old.Spec.SizeBytes:
		return refuse(fmt.Sprintf("use at least %d MiB", old.Spec.SizeBytes>>20), "the volume %s can't become smaller", name)
	default:
		if spec.GetSizeBytes() > old.Spec.SizeBytes {
			update(&blixardv1.UpdateVolumeRequest{Spec: &blixardv1.VolumeSpec{SizeBytes: spec.SizeBytes}})
		}
		if spec.GetCopies() > max(old.Spec.Copies, 1) { // the number of the VM lowers it
			update(&blixardv1.UpdateVolumeRequest{Spec: &blixardv1.VolumeSpec{Copies: spec.Copies}})
		}
		if len(differing("", old.Labels, v.Create.GetLabels())) > 0 {
			update(&blixardv1.UpdateVolumeRequest{Labels: v.Create.Labels})
		}
	}
	return nil
}

// planMounts gives a VM the volumes that are its own.
func (p *Plan) planMounts(c *Change) error {
	replica := fmt.Sprint(c.group.Name, "-", c.record.Replica)
	for _, m := range c.Spec.Volumes {
		v := declared(p.Project.Volumes, m.Volume)
		m.Disk = cmp.Or(m.Disk, shorten(m.Volume, 20))
		if !v.PerReplica {
			continue
		}
		// The first replica keeps the volume from the time when there was only one.
		own := shorten(m.Volume+"-"+replica, vmspec.MaxName)
		single := named(p.cluster.Volumes, m.Volume)
		isFree := single != nil && len(single.Status.GetUsers()) == 0 && c.record.Replica == 1 && named(p.cluster.Volumes, own) == nil
		if !isFree && !mounts(c.Before.GetSpec(), m.Volume) || slices.Contains(p.volumes, m.Volume) {
			m.Volume = own
		}
		if err := p.planVolume(m.Volume, v); err != nil {
			return err
		}
	}
	if c.Spec.GetImage() == nil {
		return nil
	}
	return p.planUnnamedVolumes(c, replica)
}

// planUnnamedVolumes names volumes after their replica and their path, so that they also outlive their VM.
func (p *Plan) planUnnamedVolumes(c *Change, replica string) error {
	spec := c.Spec.GetImage()
	image := p.cluster.Images[spec.Reference]
	paths := slices.Concat(spec.Volumes, image.GetSpec().GetContainer().GetVolumes())
	had := filter(c.Before.GetSpec().GetVolumes(), func(m *blixardv1.VolumeMount) bool { return strings.HasPrefix(m.Disk, unnamedDisk) })
	if image == nil { // the plan is made again when the cluster has the image
		for _, m := range had {
			paths = append(paths, m.MountPoint)
		}
	}
	spec.Volumes = nil
	for _, path := range slices.Sorted(slices.Values(vmspec.VolumePaths(nil, paths...))) {
		if isMounted(c.Spec.Volumes, path) || isMounted(c.Spec.Shares, path) || isMounted(spec.Files, path) || bootspec.HasTmpfs(spec.Guest.GetTmpfs(), path) {
			continue
		}
		sum := fmt.Sprintf("%.4x", sha256.Sum256([]byte(path)))
		name := shorten(p.Project.Name+"_"+replica+"_"+sum, vmspec.MaxName)
		c.Spec.Volumes = append(c.Spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: unnamedDisk + sum, MountPoint: path})
		if err := p.planVolume(name, Resource[*blixardv1.CreateVolumeRequest]{}); err != nil {
			return err
		}
	}
	if m := find(had, func(m *blixardv1.VolumeMount) bool { return !mounts(c.Spec, m.Volume) }); m != nil && !p.Options.DeleteData {
		return refuse(fmt.Sprintf("mount a volume with 'name: %s' where the data belong, or delete them with --volumes", m.Volume),
			"%s would no longer use the unnamed volume of %s at %s", c.group.title(), c.Name, m.MountPoint)
	}
	return nil
}

func isMounted[T interface{ GetMountPoint() string }](list []T, path string) bool {
	return slices.ContainsFunc(list, func(m T) bool { return m.GetMountPoint() == path })
}

// checkWriters refuses a volume that one VM writes while another one uses it.
func (p *Plan) checkWriters() error {
	all := filter(p.Changes(), func(c *Change) bool { return c.group.Spec != nil && !c.Delete })
	for _, c := range all {
		for _, m := range filter(c.Spec.Volumes, func(m *blixardv1.VolumeMount) bool { return !m.ReadOnly }) {
			if other := find(all, func(o *Change) bool { return o != c && mounts(o.Spec, m.Volume) }); other != nil {
				return refuse("give each VM its own with 'x-blixard: {per_replica: true}' on the volume, or share the data over the network",
					"%s writes the volume %s, which %s and %s can't both use, because it is a disk", c.group.title(), m.Volume, c.Name, other.Name)
			}
		}
	}
	return nil
}

// planCleanup deletes the resources of the project that neither it nor any VM needs any more.
func (p *Plan) planCleanup() {
	var current, earlier []*blixardv1.VMSpec
	others := maps.Clone(p.taken)
	for _, c := range p.Changes() {
		delete(others, c.Name)
		if !c.Delete {
			current = append(current, c.Spec)
			earlier = append(earlier, c.Before.GetSpec(), c.Running.GetSpec())
			for _, g := range p.cluster.Generations[c.Name] {
				earlier = append(earlier, g.Spec)
			}
		}
	}
	for _, vm := range others { // any order: the list is only searched
		current = append(current, vm.Spec)
	}
	for _, v := range p.cluster.Volumes {
		isUsed := slices.ContainsFunc(current, func(s *blixardv1.VMSpec) bool { return mounts(s, v.Name) })
		switch {
		case !p.owns(v.Annotations) || isUsed || slices.Contains(p.volumes, v.Name) || declared(p.Project.Volumes, v.Name).External:
		case v.Status.GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_DELETING:
		case p.Options.DeleteData:
			p.Cleanup = append(p.Cleanup, &blixardv1.DeleteVolumeRequest{Name: v.Name, Uid: v.Uid})
			p.Warnings = append(p.Warnings, "The volume "+v.Name+" is deleted, with its data.")
		default:
			p.Notes = append(p.Notes, "The volume "+v.Name+" is no longer used, and is kept; --volumes deletes it.")
		}
	}
	if !p.Options.Down && !p.HasChanges() { // a generation has expired with the last deploy, and a second one changes nothing
		return
	}
	var networks, secrets []string
	for _, s := range slices.Concat(current, earlier) {
		networks = append(networks, networksOf(s)...)
		for _, m := range s.GetSecrets() {
			secrets = append(secrets, m.Secret)
		}
	}
	for _, s := range p.cluster.Secrets {
		isWanted := p.secrets[s.Annotations[secretAnnotation]] == s.Name || declared(p.Project.Secrets, s.Name).External
		if p.owns(s.Annotations) && !isWanted && !slices.Contains(secrets, s.Name) {
			p.Cleanup = append(p.Cleanup, &blixardv1.DeleteSecretRequest{Name: s.Name, Uid: s.Uid})
		}
	}
	for _, n := range p.cluster.Networks {
		d := declared(p.Project.Networks, n.Name)
		if p.owns(n.Annotations) && !d.External && (d.Create == nil || p.Options.Down) && !slices.Contains(networks, n.Name) {
			p.Cleanup = append(p.Cleanup, &blixardv1.DeleteNetworkRequest{Name: n.Name, Uid: n.Uid})
		}
	}
}
