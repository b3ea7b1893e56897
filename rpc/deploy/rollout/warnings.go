package rollout

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func addOnce(list *[]string, format string, args ...any) {
	if line := fmt.Sprintf(format, args...); !slices.Contains(*list, line) {
		*list = append(*list, line)
	}
}

// networksOf returns the networks of the cluster that a spec joins. The spec may be nil.
func networksOf(spec *blixardv1.VMSpec) (names []string) {
	if spec == nil {
		return nil
	}
	if bootspec.IsPod(spec) {
		for _, container := range bootspec.Containers(spec) {
			if container.PodEntry.NetworkOf == "" {
				names = append(names, networksOf(container.Spec)...)
			}
		}
		return names
	}

	hasInterfaces := len(spec.Interfaces) > 0 || spec.GetFlake().GetConfig().GetHasInterfaces()
	if !hasInterfaces && spec.GetProcess() == nil {
		return []string{vmspec.DefaultNetwork}
	}

	for _, nic := range spec.Interfaces {
		isOutsideCluster := nic.GetUser() != nil || nic.GetTap() != nil
		if !isOutsideCluster && nic.GetNetwork() != "none" {
			names = append(names, cmp.Or(nic.GetNetwork(), vmspec.DefaultNetwork))
		}
	}
	return names
}

// warnOfOtherOwner warns if the plan changes a project that another user, or another source, has deployed last.
func (p *Plan) warnOfOtherOwner() {
	last := p.last.Owner
	if last == (Owner{}) || !p.HasChanges() {
		return
	}

	isOtherSource := p.Options.Source != "" && last.Source != p.Options.Source
	if last.User != p.Options.User || isOtherSource {
		p.Warnings = append(p.Warnings, fmt.Sprintf("The project was last deployed by %s from %s.", last.User, last.Source))
	}
}

// warnOfForgottenShares warns if a user takes a project down from another machine than that of its live shares. Only the VMs
// record a share, so that user's next deploy would copy their own directory, which is usually empty, into a new volume.
func (p *Plan) warnOfForgottenShares() {
	if !p.Options.Down {
		return
	}

	for _, c := range p.Changes() {
		host := c.Before.GetStatus().GetNode()
		isOnHost := strings.HasPrefix(p.Options.User, path.Join("local", host)+"/")
		if !c.Deletes() || isOnHost {
			continue
		}
		for _, share := range flatten(c.Before.GetSpec()).Shares {
			if share.User != "" && !share.ReadOnly {
				addOnce(&p.Warnings, "%s has its data in %s on %s. Only a deploy on that machine will use them again.",
					c.Name, share.Source, cmp.Or(host, "its host"))
			}
		}
	}
}

// warnOfSharing reports what a VM shares with others outside its project, because a source may come from a stranger.
func (p *Plan) warnOfSharing(c *Change) {
	old := c.earlier().GetSpec()
	for _, mount := range flatten(c.Spec).Volumes {
		volume := named(p.cluster.Volumes, mount.Volume)
		if volume != nil && !slices.Contains(p.adopted, volume.Name) {
			isNew := !mounts(old, volume.Name)
			p.reportUse(c, "volume", volume, isNew)
		}
		for _, user := range volume.GetStatus().GetUsers() {
			p.noteOutsider(user.Vm, "volume", volume.Name)
		}
	}
	for _, container := range bootspec.Containers(c.Spec) {
		earlier, _ := bootspec.FindContainer(old, container.Name)
		for _, mount := range container.Spec.Volumes {
			p.warnOfReplacedVolume(c, earlier.Spec, mount)
		}
	}

	for _, mount := range flatten(c.Spec).Secrets {
		if secret := named(p.cluster.Secrets, mount.Secret); secret != nil {
			isNew := !slices.ContainsFunc(flatten(old).Secrets, func(m *blixardv1.SecretMount) bool { return m.Secret == secret.Name })
			p.reportUse(c, "secret", secret, isNew)
			for _, user := range secret.Status.GetVms() {
				p.noteOutsider(user, "secret", secret.Name)
			}
		}
	}

	if c.group.Links.Network != "" {
		return
	}
	networks := networksOf(c.Spec)
	joined := reject(networks, func(name string) bool { return slices.Contains(networksOf(old), name) })
	for _, name := range networks {
		isUsual := name == vmspec.DefaultNetwork && !RunsImages(c.Spec)
		network := named(p.cluster.Networks, name)

		// The plan advises the user to create the network of a moved tap outside of the project.
		isAsAdvised := network.GetProject() == "" && hasMovedTapOn(c.Spec, name)
		if network != nil && !isUsual && !isAsAdvised {
			p.reportUse(c, "network", network, slices.Contains(joined, name))
		}
	}

	p.warnOfNamesakes(c, joined)
}

func hasMovedTapOn(spec *blixardv1.VMSpec, network string) bool {
	moved := spec.GetFlake().GetInterfaceChanges().GetMovedTaps()
	return slices.ContainsFunc(moved, func(tap *blixardv1.MovedTap) bool { return tap.Network == network })
}

// reportUse adds a warning if a VM begins to use a resource of another project, or a note if it uses one outside its own.
func (p *Plan) reportUse(c *Change, kind string, used projectResource, isNew bool) {
	owner := used.GetProject()
	isOfOtherProject := owner != "" && owner != p.Project.Name
	if isOfOtherProject && isNew {
		addOnce(&p.Warnings, "%s gets the %s %s of the project %s.", c.group.Name, kind, used.GetName(), owner)
	} else if !p.includesResource(used) {
		addOnce(&p.Notes, "%s uses the %s %q, which is not part of the project.", c.group.Name, kind, used.GetName())
	}
}

// noteOutsider reports a VM outside of all projects that uses a volume or a secret of the plan. It may be an editor's.
func (p *Plan) noteOutsider(user, kind, name string) {
	if vm := p.taken[user]; vm != nil && vm.Project == "" && !IsInProject(vm, "") {
		addOnce(&p.Notes, "The VM %s is not part of the project, and also uses the %s %s.", user, kind, name)
	}
}

// warnOfReplacedVolume warns if a mount takes the place of another volume that the VM or its pod may have written.
func (p *Plan) warnOfReplacedVolume(c *Change, earlier *blixardv1.VMSpec, mount *blixardv1.VolumeMount) {
	place := func(m *blixardv1.VolumeMount) string { return cmp.Or(m.MountPoint, m.Disk) }
	old := find(earlier.GetVolumes(), func(m *blixardv1.VolumeMount) bool { return place(m) == place(mount) })
	wasInPod := bootspec.IsContainerName(c.earlier().GetName())
	if old == nil || (old.ReadOnly && !wasInPod) {
		return
	}
	if old.Volume == mount.Volume {
		return
	}

	if p.Project.OneOff != nil && c.group.Service == p.Project.OneOff {
		addOnce(&p.Warnings, "The command gets the volume %s in place of %s, which has the data of %s. %[3]s is not changed.",
			mount.Volume, old.Volume, c.Name)
		return
	}
	addOnce(&p.Warnings, "%s gets the volume %s in place of %s, which has its data.", c.Name, mount.Volume, old.Volume)
}

// warnOfNamesakes warns of VMs outside the project that have the name of a VM or of its service. joined are the networks
// that are new to the VM.
func (p *Plan) warnOfNamesakes(c *Change, joined []string) {
	service := c.Spec.Service
	name := path.Base(cmp.Or(service, c.Name))

	for _, vm := range blixardv1.ContainersOf(p.cluster.VMs...) {
		hasName := vm.Name == name || path.Base(vm.Spec.Service) == name
		if !hasName || vm == c.Before || IsInProject(vm, p.Project.Name) {
			continue
		}

		if service != "" && vm.Spec.Service == service {
			addOnce(&p.Warnings, "The VM %s is not part of the project, and gets requests for %s as one of its replicas.", vm.Name, c.group.Name)
			continue
		}
		shared := find(joined, func(network string) bool { return slices.Contains(networksOf(vm.Spec), network) })
		if shared != "" {
			addOnce(&p.Warnings, "In the network %s, the name %s would belong to this project and to the VM %s.", shared, name, vm.Name)
		}
	}
}

// noteSeparateVolumes reports the services that seem to share a volume with PerReplica.
func (p *Plan) noteSeparateVolumes(volume string) {
	var users []string
	for _, service := range p.Project.Services {
		if mounts(service.Spec, volume) {
			users = append(users, service.Name)
		}
	}
	if len(users) > 1 {
		addOnce(&p.Notes, "%s don't see each other's files in the volume %s, because it has per_replica.", listNames(users), volume)
	}
}
