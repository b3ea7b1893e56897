package rollout

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	// secretAnnotation has the name that the source uses for a secret.
	secretAnnotation = "blixard/version-of"
	// DirectoryAnnotation has the local directory that was copied into a volume. The keys of its details begin with this one.
	DirectoryAnnotation = "blixard/directory"
	// unnamedDisk begins the name of the disk of an unnamed volume.
	unnamedDisk = "unnamed-"

	// maxSecretStem and maxDiskName limit the part of a secret's name before its version, and the name of a disk.
	maxSecretStem = 58
	maxDiskName   = 20

	mib = 1 << 20
)

// IsVersionOf reports whether a secret has a value that a project's secret has or had. A new value gets a new name, such as
// NAME.2. So it changes the specs of its users, and a rollback finds the old value.
func IsVersionOf(s *blixardv1.Secret, project, name string) bool {
	return s.Project == project && s.Annotations[secretAnnotation] == name
}

// projectResource is a volume, a secret or a network.
type projectResource interface {
	GetName() string
	GetProject() string
	GetAnnotations() map[string]string
}

// includesResource reports whether a resource belongs to the project.
func (p *Plan) includesResource(resource projectResource) bool {
	return p.Project.Name != "" && resource.GetProject() == p.Project.Name
}

// owns reports whether a deploy may change and delete a resource. One that a user has added to the project has no record.
func (p *Plan) owns(resource projectResource) bool {
	return p.includesResource(resource) && resource.GetAnnotations()[vmspec.RecordAnnotation] != ""
}

func (p *Plan) annotate(own map[string]string) map[string]string {
	record := Record{Release: Release{Owner: p.Options.Owner}}
	return record.annotate(own)
}

func missingExternal(kind, name string) error {
	return refuse(fmt.Sprintf("run 'blixard %s create %s'", advice.Word(kind), name), "the external %s %s does not exist", kind, name)
}

func (p *Plan) planResources() error {
	if err := p.checkExternalVolumes(); err != nil {
		return err
	}
	for _, network := range p.Project.Networks {
		if err := p.planNetwork(network); err != nil {
			return err
		}
	}
	for _, secret := range p.Project.Secrets {
		if err := p.planSecret(secret); err != nil {
			return err
		}
	}
	for _, volume := range p.Project.Volumes {
		if volume.PerReplica {
			p.noteSeparateVolumes(volume.Create.Name)
			continue // planMounts has these
		}
		if p.postponesVolume(volume.Create.Name) {
			continue
		}
		if err := p.planVolume(volume.Create.Name, volume); err != nil {
			return err
		}
	}
	return nil
}

// checkExternalVolumes reports several missing volumes at once. planVolume reports a single one.
func (p *Plan) checkExternalVolumes() error {
	var missing []string
	for _, volume := range p.Project.Volumes {
		name := volume.Create.Name
		if volume.External && named(p.cluster.Volumes, name) == nil && !p.postponesVolume(name) {
			missing = append(missing, name)
		}
	}
	if len(missing) <= 1 {
		return nil
	}
	return refuse("run 'blixard volume create NAME' for each", "the external volumes %s do not exist", strings.Join(missing, ", "))
}

func (p *Plan) planNetwork(network Resource[*blixardv1.CreateNetworkRequest]) error {
	req := proto.CloneOf(network.Create)
	old := named(p.cluster.Networks, req.Name)
	if network.External {
		if old == nil {
			return missingExternal("network", req.Name)
		}
		return nil
	}

	switch {
	case old == nil:
		req.Project = p.Project.Name
		req.Annotations = p.annotate(req.Annotations)
		p.Setup = append(p.Setup, req)
		p.warnOfOpenNetwork(req.Name, req.Spec)
	case p.leavesAsItIs(old):
	case !hasSettings(old.Spec, req.Spec):
		return refuse("give the network another name", "the network %s exists with other settings, which a deploy can't change", req.Name)
	case p.owns(old) && lacksLabels(old.Labels, req.Labels):
		p.Setup = append(p.Setup, &blixardv1.UpdateNetworkRequest{Name: old.Name, Uid: old.Uid, Labels: req.Labels})
	}
	return nil
}

// planSecret chooses the version of a secret, and creates one if none has the wanted value.
func (p *Plan) planSecret(secret Resource[*blixardv1.CreateSecretRequest]) error {
	name := secret.Create.Name
	if secret.External && named(p.cluster.Secrets, name) == nil {
		return missingExternal("secret", name)
	}
	p.secrets[name] = p.cluster.CurrentSecrets[name]
	if secret.External || p.secrets[name] != "" {
		return nil
	}

	req := proto.CloneOf(secret.Create)
	req.Name = p.freeSecretName(name)
	req.Project = p.Project.Name
	req.Annotations = p.annotate(req.Annotations)
	req.Annotations[secretAnnotation] = name
	p.secrets[name] = req.Name
	p.Setup = append(p.Setup, req)
	return nil
}

// freeSecretName returns the name for a new version of a secret: NAME, or else the first free one of NAME.2, NAME.3 and so on.
func (p *Plan) freeSecretName(name string) string {
	if named(p.cluster.Secrets, name) == nil {
		return name
	}
	for version := 2; ; version++ {
		candidate := fmt.Sprint(Shorten(name, maxSecretStem), ".", version)
		exists := named(p.cluster.Secrets, candidate) != nil
		isDeclared := declared(p.Project.Secrets, candidate).Create != nil
		if !exists && !isDeclared {
			return candidate
		}
	}
}

func declared[T interface{ GetName() string }](list []Resource[T], name string) Resource[T] {
	return find(list, func(r Resource[T]) bool { return r.Create.GetName() == name })
}

// hasSettings reports whether a network is as wanted. An admin may have opened further ports of the hosts.
func hasSettings(old, wanted *blixardv1.NetworkSpec) bool {
	if old.GetInternal() != wanted.GetInternal() || old.GetBridge() != wanted.GetBridge() {
		return false
	}
	if !slices.Equal(old.GetDns(), wanted.GetDns()) || old.GetIpv6() != wanted.GetIpv6() {
		return false
	}

	// The cluster chooses the addresses that a source leaves out.
	if cidr := wanted.GetCidr(); cidr != "" && cidr != old.GetCidr() {
		return false
	}
	if gateway := wanted.GetGateway(); gateway != "" && gateway != old.GetGateway() {
		return false
	}

	for _, ports := range wanted.GetHostPorts() {
		covers := func(open *blixardv1.PortRange) bool {
			return open.Port == ports.Port && max(open.Count, 1) >= ports.Count
		}
		if !slices.ContainsFunc(old.GetHostPorts(), covers) {
			return false
		}
	}
	return true
}

// Shorten returns a name of at most limit bytes that differs for different names.
func Shorten(name string, limit int) string {
	if len(name) <= limit {
		return name
	}
	suffix := "-" + shortHash(name)
	return name[:limit-len(suffix)] + suffix
}

// shortHash returns eight hexadecimal digits.
func shortHash(text string) string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(text))) }

// planVolume creates or updates the volume with a name, once for each plan.
func (p *Plan) planVolume(name string, volume Resource[*blixardv1.CreateVolumeRequest]) error {
	if slices.Contains(p.volumes, name) {
		return nil
	}
	p.volumes = append(p.volumes, name)

	old := named(p.cluster.Volumes, name)
	owner := old.GetProject()
	imported := old.GetAnnotations()[ImportAnnotation]
	switch {
	case old.GetStatus().GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_DELETING:
		return refuseFor(VolumeIsDeleting, "deploy again when it is gone", "the volume %s is being deleted", name)
	case imported == ImportUnfinished:
		return refuse("wait for the import or repeat it, or run 'blixard volume delete "+name+"'", "the import into the volume %s has not finished", name)
	case old == nil && volume.External:
		next := fmt.Sprintf("run 'blixard volume create %s', or 'blixard volume import %[1]s docker:%[1]s' if Docker has its data", name)
		return refuse(next, "the external volume %s does not exist", name)
	case old == nil:
		p.warnOfMisnamedImport(name)
		p.createVolume(name, volume.Create)
		return nil
	case p.leavesAsItIs(old):
		return nil
	case volume.External:
		// Deploys no longer manage the volume, because a later deploy may lack the source that marks it as external.
		if p.owns(old) {
			p.updateVolume(old, &blixardv1.UpdateVolumeRequest{UpdateMask: recordMask()})
		}
		return nil
	case owner != "" && owner != p.Project.Name:
		return refuse("rename the volume, or declare it as external", "the volume %s belongs to the project %s", name, owner)
	case !p.owns(old) && imported != "":
		p.adoptVolume(old)
	case !p.owns(old):
		return nil // a volume that a user has created counts as external
	}
	return p.planVolumeChanges(old, volume.Create)
}

// createVolume adds the request for a new volume. wanted may be nil.
func (p *Plan) createVolume(name string, wanted *blixardv1.CreateVolumeRequest) {
	spec := &blixardv1.VolumeSpec{
		SizeBytes: cmp.Or(wanted.GetSpec().GetSizeBytes(), vmspec.DefaultSparseMiB*mib),
		Format:    wanted.GetSpec().GetFormat(),
		Copies:    wanted.GetSpec().GetCopies(),
		Backup:    wanted.GetSpec().GetBackup(),
	}
	p.Setup = append(p.Setup, &blixardv1.CreateVolumeRequest{
		Name:        name,
		Project:     p.Project.Name,
		Spec:        spec,
		Labels:      wanted.GetLabels(),
		Annotations: p.annotate(wanted.GetAnnotations()),
	})
}

// planVolumeChanges updates a volume of the project. wanted may be nil.
func (p *Plan) planVolumeChanges(old *blixardv1.Volume, wanted *blixardv1.CreateVolumeRequest) error {
	size := wanted.GetSpec().GetSizeBytes()
	if size != 0 && size < old.Spec.SizeBytes {
		return refuse(fmt.Sprintf("use at least %d MiB", old.Spec.SizeBytes/mib), "the volume %s can't become smaller", old.Name)
	}
	if size > old.Spec.SizeBytes {
		p.updateVolume(old, &blixardv1.UpdateVolumeRequest{Spec: &blixardv1.VolumeSpec{SizeBytes: size}})
	}

	// The number of copies is only raised here. The number in the spec of the VM lowers it.
	if copyCount := wanted.GetSpec().GetCopies(); copyCount > max(old.Spec.Copies, 1) {
		p.updateVolume(old, &blixardv1.UpdateVolumeRequest{Spec: &blixardv1.VolumeSpec{Copies: copyCount}})
	}

	// A source without a schedule selects the default, so that the removal of "backup: off" takes effect.
	if backup := wanted.GetSpec().GetBackup(); backup != old.Spec.Backup {
		p.updateVolume(old, &blixardv1.UpdateVolumeRequest{Spec: &blixardv1.VolumeSpec{Backup: backup}, UpdateMask: []string{backupPath}})
	}

	if lacksLabels(old.Labels, wanted.GetLabels()) {
		p.updateVolume(old, &blixardv1.UpdateVolumeRequest{Labels: wanted.Labels})
	}

	mask := filter(differing("annotations.", old.Annotations, wanted.GetAnnotations()), func(path string) bool {
		return strings.HasPrefix(path, "annotations."+DirectoryAnnotation)
	})
	if len(mask) > 0 {
		p.updateVolume(old, &blixardv1.UpdateVolumeRequest{Annotations: wanted.Annotations, UpdateMask: mask})
	}
	return nil
}

func (p *Plan) updateVolume(old *blixardv1.Volume, req *blixardv1.UpdateVolumeRequest) {
	req.Name = old.Name
	req.Uid = old.Uid
	p.Setup = append(p.Setup, req)
}

// planMounts gives a VM the volumes that are its own.
func (p *Plan) planMounts(c *Change) error {
	if err := p.planNamedVolumes(c); err != nil {
		return err
	}
	if c.Spec.GetImage() == nil {
		return nil
	}
	return p.planUnnamedVolumes(c)
}

func (c *Change) replicaName() string { return fmt.Sprint(c.group.Name, "-", c.record.Replica) }

// ownVolume returns the name that a volume with PerReplica has for a replica.
func (c *Change) ownVolume(name string) string {
	return Shorten(name+"-"+c.replicaName(), vmspec.MaxName)
}

func (p *Plan) planNamedVolumes(c *Change) error {
	chosen := map[string]string{} // a pod may mount a volume several times
	for _, mount := range flatten(c.Spec).Volumes {
		if mount.Disk == "" {
			mount.Disk = Shorten(mount.Volume, maxDiskName)
		}
		volume := declared(p.Project.Volumes, mount.Volume)
		if !volume.PerReplica {
			if err := p.checkOneVersion(c, mount.Volume); err != nil {
				return err
			}
			continue
		}

		own := c.ownVolume(mount.Volume)
		yieldsToWriter := mount.ReadOnly && slices.ContainsFunc(p.Project.Services, func(s *Service) bool { return writes(s.Spec, mount.Volume) })
		if !yieldsToWriter && p.keepsSingleVolume(c, mount.Volume, own) {
			chosen[mount.Volume] = mount.Volume
		}
		mount.Volume = cmp.Or(chosen[mount.Volume], own)
		if err := p.planVolume(mount.Volume, volume); err != nil {
			return err
		}
	}
	return nil
}

// keepsSingleVolume reports whether a replica uses the volume from the time when the service had only one, instead of
// the volume named own. That is the replica that mounts it already, or else the first one.
func (p *Plan) keepsSingleVolume(c *Change, single, own string) bool {
	if slices.Contains(p.volumes, single) {
		return false // another replica has it
	}
	if mounts(c.earlier().GetSpec(), single) {
		return true
	}

	volume := named(p.cluster.Volumes, single)
	isFree := volume != nil && len(volume.Status.GetUsers()) == 0
	hasOwn := named(p.cluster.Volumes, own) != nil
	return c.record.Replica == 1 && isFree && !hasOwn
}

// planUnnamedVolumes names volumes after their replica and their path, so that they also outlive their VM.
func (p *Plan) planUnnamedVolumes(c *Change) error {
	container := c.Spec.GetImage()
	image := p.cluster.Images[container.Reference]
	oldMounts := filter(c.earlier().GetSpec().GetVolumes(), func(m *blixardv1.VolumeMount) bool { return strings.HasPrefix(m.Disk, unnamedDisk) })

	// Without the image, its paths are assumed to be the old ones. The plan is made again when the cluster has the image.
	paths := slices.Concat(container.Volumes, image.GetSpec().GetContainer().GetVolumes())
	if image == nil {
		for _, mount := range oldMounts {
			paths = append(paths, mount.MountPoint)
		}
	}
	paths = slices.Sorted(slices.Values(vmspec.VolumePaths(nil, paths...)))

	written := container.Volumes
	container.Volumes = nil
	for _, path := range paths {
		isInherited := p.inheritsMountAt(c.group, path) && !slices.Contains(written, path)
		if hasMountAt(c.Spec, path) || isInherited {
			continue
		}
		hash := shortHash(path)
		name := p.unnamedVolume(c, path)
		c.Spec.Volumes = append(c.Spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: unnamedDisk + hash, MountPoint: path})
		if err := p.planVolume(name, c.unnamedVolumeAt(path)); err != nil {
			return err
		}
	}

	dropped := find(oldMounts, func(m *blixardv1.VolumeMount) bool { return !mounts(c.Spec, m.Volume) })
	if dropped != nil && !p.Options.DeleteData && !p.renewsUnnamed(c) {
		return refuse(fmt.Sprintf("mount a volume with 'name: %s' where the data belong, or delete them with --volumes", dropped.Volume),
			"%s would no longer use the unnamed volume of %s at %s", c.group.title(), c.Name, dropped.MountPoint)
	}
	return nil
}

// volumeOwners returns the services whose mounts a service gets, directly or through others.
func (p *Plan) volumeOwners(g *Group) []*Group {
	found := []*Group{g}
	for i := 0; i < len(found); i++ {
		for _, name := range found[i].Links.volumeOwners() {
			if owner := p.group(name); owner != nil && !slices.Contains(found, owner) {
				found = append(found, owner)
			}
		}
	}
	return found[1:]
}

func (p *Plan) inheritsMountAt(g *Group, path string) bool {
	return slices.ContainsFunc(p.volumeOwners(g), func(owner *Group) bool {
		return owner.has(func(c *Change) bool { return hasStorageAt(c.Spec, path) })
	})
}

// hasMountAt reports whether the spec of a container image has a volume, a share, a file or a tmpfs at a path.
func hasMountAt(spec *blixardv1.VMSpec, path string) bool {
	return hasStorageAt(spec, path) || bootspec.HasGuestMount(spec.GetImage().Guest, path)
}

func hasStorageAt(spec *blixardv1.VMSpec, path string) bool {
	return isMounted(spec.Volumes, path) || isMounted(spec.Shares, path) || isMounted(spec.GetImage().GetFiles(), path)
}

func isMounted[T interface{ GetMountPoint() string }](list []T, path string) bool {
	return slices.ContainsFunc(list, func(m T) bool { return m.GetMountPoint() == path })
}

// checkWriters refuses a volume that one VM writes while another one uses it. Container images have formed pods instead.
func (p *Plan) checkWriters() error {
	all := filter(p.Changes(), func(c *Change) bool { return c.group.Spec != nil && !c.Deletes() })
	for _, c := range all {
		for _, mount := range flatten(c.Spec).Volumes {
			if mount.ReadOnly {
				continue
			}
			other := find(all, func(other *Change) bool { return other != c && mounts(other.Spec, mount.Volume) })
			if other != nil {
				return refuse("run the programs that share the data in one VM",
					"%s writes the volume %s, which %s and %s can't both use, because it is a disk", c.group.title(), mount.Volume, c.Name, other.Name)
			}
		}
	}
	return nil
}

// planCleanup deletes the resources of the project that neither it nor any VM needs any more.
func (p *Plan) planCleanup() {
	if p.Project.OneOff != nil {
		return
	}

	current, earlier := p.remainingSpecs()
	p.cleanVolumes(current)

	// A generation may have expired with the last deploy, and have freed a secret or a network. A second deploy still
	// changes nothing.
	if !p.Options.Down && !p.HasChanges() {
		return
	}

	// A rollback needs the secrets and the networks of earlier generations.
	specs := slices.Concat(current, earlier)
	p.cleanSecrets(specs)
	p.cleanNetworks(specs)
}

// remainingSpecs returns the specs that all VMs of the cluster have after the deploy, and the earlier specs of the
// project's VMs. The lists have no particular order, and earlier may contain nil.
func (p *Plan) remainingSpecs() (current, earlier []*blixardv1.VMSpec) {
	others := maps.Clone(p.taken)
	for _, c := range p.Changes() {
		delete(others, c.Name)
		if c.Deletes() {
			continue
		}
		current = append(current, c.Spec)
		earlier = append(earlier, c.Before.GetSpec(), c.Running.GetSpec())
		for _, generation := range p.cluster.Generations[c.Name] {
			earlier = append(earlier, generation.Spec)
		}
	}

	for _, vm := range others { // any order: the list is only searched
		current = append(current, vm.Spec)
	}
	return current, earlier
}

func (p *Plan) cleanVolumes(specs []*blixardv1.VMSpec) {
	for _, volume := range p.cluster.Volumes {
		if !p.owns(volume) || volume.Status.GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_DELETING {
			continue
		}
		isWanted := slices.Contains(p.volumes, volume.Name) || declared(p.Project.Volumes, volume.Name).External
		isUsed := slices.ContainsFunc(specs, func(spec *blixardv1.VMSpec) bool { return mounts(spec, volume.Name) })
		if isWanted || isUsed || p.keepsDirectory(volume.Name) {
			continue
		}

		if p.mayBeOfSkippedService(volume) {
			addOnce(&p.Notes, "The volume %s may belong to a skipped service, and is kept; 'blixard volume rm %[1]s' deletes it.", volume.Name)
			continue
		}

		if p.Options.DeleteData {
			p.Cleanup = append(p.Cleanup, &blixardv1.DeleteVolumeRequest{Name: volume.Name, Uid: volume.Uid, Purge: p.Options.Purge})
			p.Warnings = append(p.Warnings, "The volume "+volume.Name+" is deleted, with its data.")
		} else {
			p.Notes = append(p.Notes, "The volume "+volume.Name+" is no longer used, and is kept; --volumes deletes it.")
		}
	}
}

// mayBeOfSkippedService reports whether the source may still have a volume that neither the plan nor a VM uses. The VMs of a
// skipped service don't show that, because they may be deleted.
func (p *Plan) mayBeOfSkippedService(volume *blixardv1.Volume) bool {
	switch {
	case !p.hasSource():
		return false
	case p.Project.Partial:
		return true
	case len(p.Project.Skipped) == 0:
		return false
	case directoryVolume.MatchString(volume.Name):
		return true
	}

	if replica := volume.Annotations[unnamedAnnotation]; replica != "" {
		return slices.ContainsFunc(p.Project.Skipped, func(service string) bool { return strings.HasPrefix(replica, service+"-") })
	}
	for _, declared := range p.Project.Volumes {
		if declared.PerReplica && mayDeriveFrom(volume.Name, declared.Create.Name) {
			return true
		}
	}

	// The project does not declare a volume that only inactive profiles mount.
	for _, service := range p.Project.Unselected {
		for _, mount := range service.Spec.GetVolumes() {
			if mayDeriveFrom(volume.Name, mount.Volume) {
				return true
			}
		}
	}
	return false
}

// mayDeriveFrom reports whether a name is that of a volume in the source, or may be the result of ownVolume for it.
func mayDeriveFrom(name, inSource string) bool {
	const keptByShorten = vmspec.MaxName - len("-01234567")
	stem := inSource + "-"
	return name == inSource || strings.HasPrefix(name, stem[:min(len(stem), keptByShorten)])
}

// directoryVolume matches the name of a volume into which a local directory was copied.
var directoryVolume = regexp.MustCompile(`_local-.*-[0-9a-f]{8}$`)

// keepsDirectory reports whether Options.KeepDirectories applies to an unused volume, and then adds a note.
func (p *Plan) keepsDirectory(volume string) bool {
	if !p.Options.KeepDirectories || !directoryVolume.MatchString(volume) {
		return false
	}
	addOnce(&p.Notes, "The volume %s has the files of a local directory, and is kept; 'blixard volume rm %[1]s' deletes it.", volume)
	return true
}

func (p *Plan) cleanSecrets(specs []*blixardv1.VMSpec) {
	isUsed := map[string]bool{}
	for _, spec := range specs {
		for _, mount := range flatten(spec).Secrets {
			isUsed[mount.Secret] = true
		}
	}

	for _, secret := range p.cluster.Secrets {
		isCurrentVersion := p.secrets[secret.Annotations[secretAnnotation]] == secret.Name
		isWanted := isCurrentVersion || declared(p.Project.Secrets, secret.Name).External
		if p.owns(secret) && !isWanted && !isUsed[secret.Name] {
			p.Cleanup = append(p.Cleanup, &blixardv1.DeleteSecretRequest{Name: secret.Name, Uid: secret.Uid})
		}
	}
}

func (p *Plan) cleanNetworks(specs []*blixardv1.VMSpec) {
	isUsed := map[string]bool{}
	for _, spec := range specs {
		for _, name := range networksOf(spec) {
			isUsed[name] = true
		}
	}

	for _, network := range p.cluster.Networks {
		declaration := declared(p.Project.Networks, network.Name)
		isDeclared := declaration.Create != nil && !p.Options.Down
		isWanted := isDeclared || declaration.External
		if p.owns(network) && !isWanted && !isUsed[network.Name] {
			p.Cleanup = append(p.Cleanup, &blixardv1.DeleteNetworkRequest{Name: network.Name, Uid: network.Uid})
		}
	}
}
