package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// RecreatePolicy defines when a container starts again with the files of its image. Many images write their
// configuration only at their first start, so a new variable has no effect on an old writable layer.
type RecreatePolicy int

// The policies after the first are those of Docker Compose.
const (
	RecreateForImage  RecreatePolicy = iota
	RecreateIfChanged                // if the VM differs in something that a container has too
	RecreateAlways
	RecreateNever // an existing VM keeps its whole spec
)

// Recreates reports whether an existing VM gets an empty writable layer.
func (c *Change) Recreates() bool {
	hasOtherNumber := c.Spec.GetImage().GetRecreations() != c.Before.GetSpec().GetImage().GetRecreations()
	isRollback := c.target != 0
	return c.Diff == NewImage || (hasOtherNumber && c.Updates() && !isRollback)
}

// planRecreation sets the number of recreations in the new spec of an existing VM.
func (c *Change) planRecreation() {
	if c.group.Recreate == RecreateForImage {
		return
	}

	image := c.Spec.GetImage()
	image.Recreations = c.Before.Spec.GetImage().GetRecreations()
	if c.needsRecreation() {
		image.Recreations++
	}
}

// needsRecreation applies the RecreatePolicy of an existing VM.
func (c *Change) needsRecreation() bool {
	if c.group.Recreate == RecreateAlways {
		return true
	}
	if c.IsContainer() && c.hasOtherLinks() {
		return true
	}

	// A VM gets its labels last, so those of an unfinished deploy still differ.
	keys := slices.Concat(differing("", c.Before.Labels, c.group.Labels), differing("", c.Before.Annotations, c.group.Annotations))
	hasNewLabels := slices.ContainsFunc(keys, func(key string) bool { return !strings.HasPrefix(key, "blixard/") })
	old := c.withoutDefaultSize(containerPart(c.Before.Spec))
	next := c.withoutDefaultSize(containerPart(c.Spec))
	return !proto.Equal(old, next) || (hasNewLabels && c.record.Pending == 0)
}

// hasOtherLinks reports whether an existing container gets other namespaces or volumes of its pod.
func (c *Change) hasOtherLinks() bool {
	linked := proto.CloneOf(c.container)
	linked.VolumesFrom = nil
	err := linkContainer(linked, c.group) // fails for a link to a new container
	return err != nil || !proto.Equal(linked, c.container)
}

// BundleDir is where a guest mounts an upload with the files of several paths.
const BundleDir = "/.blixard-files"

// containerPart returns the fields for whose change Compose recreates a container. The contents of mounted files
// and secrets don't count, and neither does the form that a local directory has in this cluster.
func containerPart(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	image := proto.CloneOf(cmp.Or(spec.GetImage(), &blixardv1.ContainerImage{}))
	volumes := map[string]string{} // by mount point; empty for other mounts
	image.Guest = cmp.Or(image.Guest, &blixardv1.GuestOptions{})
	for _, text := range image.Guest.Binds {
		bind, _ := bootspec.ParseBind(text)
		volumes[bind.Target] = ""
	}
	for _, tmpfs := range image.Guest.Tmpfs {
		volumes[strings.TrimSuffix(tmpfs, ":ro")] = "" // stands for a missing directory
	}
	for _, files := range image.Files {
		volumes[files.MountPoint] = ""
	}
	for _, share := range spec.Shares {
		volumes[share.MountPoint] = ""
	}
	for _, secret := range spec.Secrets {
		volumes[secret.Path] = ""
	}
	for _, mount := range spec.Volumes {
		volumes[mount.MountPoint] = mount.Volume + "/" + mount.Subpath
	}

	delete(volumes, BundleDir)
	image.Guest.Binds = nil
	image.Guest.Tmpfs = nil
	image.Reference = "" // another image has its own layer anyway
	image.Files = nil
	image.SizeBytes = 0
	image.Recreations = 0
	part := &blixardv1.VMSpec{
		Source:        &blixardv1.VMSpec_Image{Image: image},
		Vcpus:         spec.Vcpus,
		MemoryBytes:   spec.MemoryBytes,
		CpuShares:     spec.CpuShares,
		Interfaces:    spec.Interfaces,
		Health:        spec.Health,
		RestartPolicy: spec.RestartPolicy,
		MaxRestarts:   spec.MaxRestarts,
		StopGrace:     spec.StopGrace,
	}
	for _, point := range slices.Sorted(maps.Keys(volumes)) {
		part.Volumes = append(part.Volumes, &blixardv1.VolumeMount{Volume: volumes[point], MountPoint: point})
	}
	return part
}

// HasEnded reports whether the VM was stopped or had ended at the time of the plan.
func (c *Change) HasEnded() bool {
	return isStopped(c.Before) || c.Before.GetStatus().GetFinished()
}

// unnamedVolume returns the name of the volume of a VM at a path. Each renewal appends a higher number to the first name.
func (p *Plan) unnamedVolume(c *Change, path string) string {
	first := Shorten(p.Project.Name+"_"+c.replicaName()+"_"+shortHash(path), vmspec.MaxName)
	const maxSuffix = len(".999999")
	stem := Shorten(first, vmspec.MaxName-maxSuffix) + "."
	newest := first
	highest := 1
	for _, volume := range p.cluster.Volumes {
		suffix, isRenewal := strings.CutPrefix(volume.Name, stem)
		if number, _ := strconv.Atoi(suffix); isRenewal && number > highest {
			newest = volume.Name
			highest = number
		}
	}
	if p.renewsUnnamed(c) && named(p.cluster.Volumes, newest) != nil {
		return fmt.Sprint(stem, highest+1)
	}

	// After a rollback, the VM has an older one.
	for _, mount := range c.earlier().GetSpec().GetVolumes() {
		isOfSeries := mount.Volume == first || strings.HasPrefix(mount.Volume, stem)
		if mount.MountPoint == path && isOfSeries {
			return mount.Volume
		}
	}
	if newest != first {
		addOnce(&p.Warnings, "%s gets %s, the newest of its unnamed volumes at %s. After a rollback, an older one such as %s has its data.",
			c.Name, newest, path, first)
	}
	return newest
}

func (p *Plan) renewsUnnamed(c *Change) bool {
	return p.Options.RenewUnnamed && c.group.Recreate == RecreateAlways
}
