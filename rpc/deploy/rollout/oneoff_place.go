package rollout

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Only one VM can write a volume, so a command that needs the data of a running VM runs in that VM. Its temporary
// container is a copy of a deployed one, its place. The image, the mounts and the secrets are those of the place, because
// others would need a restart. The program, its variables, its user and its directory are those of the source.

// chooseDeployedPlace sets Plan.OneOff and Plan.OneOffContainer, if the command is to run in a deployed VM.
func (p *Plan) chooseDeployedPlace() error {
	if p.Project.OneOffNeedsVM {
		return nil
	}

	service := p.Project.OneOff
	place := p.volumeHolderOf(service)
	if pod := p.runningPodOf(service); pod != nil {
		var err error
		place, err = p.chooseContainer(service, pod)
		if err != nil {
			return err
		}
	}
	if place == nil {
		return nil
	}

	if p.hasNewerImage(service, place) {
		return refuseInPlace(service, place.VM(), "%s has a new image, but the command must run in %s, which has the deployed one")
	}
	p.notePlace(service, place)
	p.oneOffPlace = place
	p.OneOffContainer = place.Name
	p.OneOff = proto.CloneOf(service.Spec)
	p.OneOff.GetImage().Reference = "sha256:" + bootspec.RootOf(place.Before.EffectiveSpec.GetBoot()).GetSource().GetDigest()
	return nil
}

// volumeHolderOf returns the first VM of a service outside of pods if it keeps another VM from using its volumes, and otherwise nil.
func (p *Plan) volumeHolderOf(service *Service) *Change {
	first := findReplica(p.group(service.Name).VMs, 1)
	if first == nil || first.IsContainer() || first.HasEnded() {
		return nil
	}

	for _, mount := range service.Spec.Volumes {
		for _, name := range []string{mount.Volume, first.ownVolume(mount.Volume)} {
			if writes(first.Spec, name) || (mounts(first.Spec, name) && !mount.ReadOnly) {
				return first
			}
		}
	}
	return nil
}

// chooseContainer returns the place in a deployed pod, or nil if a VM of its own serves the command better.
func (p *Plan) chooseContainer(service *Service, pod *Change) (*Change, error) {
	own := filter(pod.Containers(), func(c *Change) bool { return p.sourceName(c.group) == service.Name })
	isCurrent := func(c *Change) bool { return p.isAsInSource(service, c) }
	if current := find(own, isCurrent); current != nil {
		return current, nil
	}
	if !p.needsPod(service, pod) {
		return nil, nil
	}
	if len(own) > 0 {
		return own[0], nil
	}

	// A job in a profile is not deployed, and often has the image and the volumes of an application.
	lenders := filter(pod.Containers(), func(c *Change) bool { return p.mayLend(c, service) })
	if len(lenders) > 0 {
		return cmp.Or(find(lenders, isCurrent), lenders[0]), nil
	}
	return nil, refuseInPlace(service, pod, "%s is not deployed, and the command must run in %s, which has no container with its image and mounts")
}

// needsPod reports whether a service uses data or namespaces of a deployed pod.
func (p *Plan) needsPod(service *Service, pod *Change) bool {
	used := p.storageOf(flatten(pod.Spec))
	isInPod := func(wanted storageUse) bool { return slices.ContainsFunc(used, wanted.overlaps) }
	return len(service.Links.required()) > 0 || slices.ContainsFunc(p.storageOf(service.Spec), isInPod)
}

// mayLend reports whether the container of another service has all that a service asks for, with any version of its image.
func (p *Plan) mayLend(c *Change, service *Service) bool {
	has := c.Spec.GetImage()
	wanted := service.Spec.GetImage()
	hasSameProcess := has.User == wanted.User && has.WorkingDir == wanted.WorkingDir
	if !hasSameProcess || len(service.Links.required()) > 0 {
		return false
	}

	hasNetworks := containsAll(networksOf(c.Spec), networksOf(service.Spec), func(a, b string) bool { return a == b })
	hasImage := RepositoryOf(has.Reference) == RepositoryOf(wanted.Reference) || !p.isOtherImage(c.Before, wanted.Reference)
	return hasImage && hasNetworks && p.hasMountsOf(c, service.Spec)
}

// RepositoryOf returns the name of an image without its tag and digest. A colon before the last element belongs to a port.
func RepositoryOf(image string) string {
	image, _, _ = strings.Cut(image, "@")
	prefix, last := path.Split(image)
	name, _, _ := strings.Cut(last, ":")
	return prefix + name
}

func (p *Plan) isAsInSource(service *Service, place *Change) bool {
	return !p.isOtherImage(place.Before, service.Spec.GetImage().Reference) && p.hasMountsOf(place, service.Spec)
}

// hasMountsOf reports whether a program in a deployed VM or container finds the files and secrets of a spec in the source.
func (p *Plan) hasMountsOf(c *Change, spec *blixardv1.VMSpec) bool {
	isVolume := func(has, wanted *blixardv1.VolumeMount) bool {
		hasName := has.Volume == wanted.Volume || has.Volume == c.ownVolume(wanted.Volume)
		return hasName && has.MountPoint == wanted.MountPoint && has.Subpath == wanted.Subpath && has.ReadOnly == wanted.ReadOnly
	}
	isShare := func(has, wanted *blixardv1.Share) bool {
		return has.Source == wanted.Source && has.MountPoint == wanted.MountPoint && has.ReadOnly == wanted.ReadOnly
	}
	isUpload := func(has, wanted *blixardv1.MountedFiles) bool { return proto.Equal(has, wanted) }
	isSecret := func(has, wanted *blixardv1.SecretMount) bool {
		version := wanted.Secret
		if secret := declared(p.Project.Secrets, wanted.Secret); secret.Create != nil && !secret.External {
			version = p.cluster.CurrentSecrets[wanted.Secret]
		}
		hasPath := wanted.Path == "" || has.Path == wanted.Path
		return has.Secret == version && has.Variable == wanted.Variable && hasPath
	}

	if !containsAll(c.Spec.Volumes, spec.Volumes, isVolume) || !containsAll(c.Spec.Shares, spec.Shares, isShare) {
		return false
	}
	return containsAll(c.Spec.GetImage().GetFiles(), spec.GetImage().GetFiles(), isUpload) && containsAll(c.Spec.Secrets, spec.Secrets, isSecret)
}

// containsAll reports whether a list has a match for each wanted element.
func containsAll[T any](list, wanted []T, matches func(has, wanted T) bool) bool {
	for _, w := range wanted {
		if !slices.ContainsFunc(list, func(has T) bool { return matches(has, w) }) {
			return false
		}
	}
	return true
}

// hasNewerImage reports whether the next deploy is about to give a service another image. A command such as a migration
// is then meant for that image, and must not succeed with the deployed one. Nothing shows which of two checkouts is
// newer, so only that of the last deploy counts, unless it has returned to an earlier image.
func (p *Plan) hasNewerImage(service *Service, place *Change) bool {
	reference := service.Spec.GetImage().Reference
	isDeployedCheckout := p.Options.Source == p.last.Source
	return isDeployedCheckout && p.isOtherImage(place.Before, reference) && !p.hasHadImage(place, reference)
}

// hasHadImage reports whether a VM or a container had a reference before its present one.
func (p *Plan) hasHadImage(c *Change, reference string) bool {
	if reference == c.Spec.GetImage().GetReference() {
		return false
	}
	return slices.ContainsFunc(p.cluster.Generations[c.VM().Name], func(generation *blixardv1.VMGeneration) bool {
		container, _ := bootspec.FindContainer(generation.Spec, c.containerName())
		return container.Spec.GetImage().GetReference() == reference
	})
}

func (p *Plan) notePlace(service *Service, place *Change) {
	if !place.IsContainer() {
		addOnce(&p.OneOffNotes, "The command runs in the VM %s, which has its volumes.", place.Name)
	}
	if p.sourceName(place.group) != service.Name {
		addOnce(&p.OneOffNotes, "%s is not deployed, so the command also gets the variables, mounts and secrets of %s.", service.Name, place.Name)
	}
	if !p.isAsInSource(service, place) {
		addOnce(&p.OneOffNotes, "Warning: the command gets the deployed image, mounts and secrets of %s, which differ from your files.", place.Name)
	}
}

// refuseInPlace refuses a command for which a running VM would have to change. The format has the service and that VM.
func refuseInPlace(service *Service, vm *Change, format string) error {
	next := "deploy the service first with " + advice.Blixard("compose", "up", "-d", "--no-deps", service.Name).Quoted()
	if len(service.Links.required()) == 0 {
		next += "; or run " + advice.Blixard("vm", "stop", vm.Name).Quoted() + ", and repeat the command with --no-deps"
	}
	return refuse(next, format, service.title(), vm.Name)
}
