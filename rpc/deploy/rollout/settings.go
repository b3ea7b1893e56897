package rollout

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// settingsOf returns a copy of the fields of a spec that a pod has only once, such as its hypervisor.
func settingsOf(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	settings := bootspec.SpecOf(spec, nil)
	settings.Source = nil
	settings.OnUpdate = 0
	return proto.CloneOf(settings)
}

// WithSettings returns the spec of a container with the settings of another spec.
func WithSettings(spec, settings *blixardv1.VMSpec) *blixardv1.VMSpec {
	return bootspec.SpecOf(settings, bootspec.WithSpec(&blixardv1.Container{}, spec))
}

// mergeSettings returns the settings of a pod. The value of one service applies to all, and two values are refused.
// Skipped services count too, so that a deploy of some services gives the same result as one of all.
func (p *Plan) mergeSettings(pod *Group, containers []*blixardv1.Container) (*blixardv1.VMSpec, error) {
	var sources []*Service
	for _, service := range pod.PodServices {
		if len(pod.containerNames(service.Name)) == 0 || service.IsOneOff() {
			continue
		}
		source := p.sourceOf(service)
		if source == nil {
			source = &Service{Name: service.Name, Spec: settingsOfOrphan(pod.VMs[0].Before.Spec)}
		}
		sources = append(sources, source)
	}

	merged := &blixardv1.VMSpec{}
	for i, source := range sources {
		settings := settingsOf(source.Spec)
		for _, other := range sources[:i] {
			if field := conflictOf(settingsOf(other.Spec), settings); field != "" {
				return nil, refuse("give both the same value", "%s and %s differ in %s, which their pod has only once", source.title(), other.Name, field)
			}
		}

		settings.StartAfter = append(settings.StartAfter, p.startAfter(pod.outside(source.DependsOn))...)
		settings.BackupExclude = excludedSources(source, pod.containerNames(source.Name), containers)
		if len(settings.Devices) > 0 { // Merge appends lists
			merged.Devices = nil
		}
		proto.Merge(merged, settings)
	}
	merged.StartAfter = mergeDependencies(merged.StartAfter)
	merged.BackupExclude = slices.Compact(slices.Sorted(slices.Values(merged.BackupExclude)))
	return merged, nil
}

// excludedSources returns the backup_exclude of a service as paths of the host, because another service of its pod may
// have other data at the same mount point. names are those of its containers.
func excludedSources(service *Service, names []string, containers []*blixardv1.Container) (sources []string) {
	for _, container := range containers {
		for _, share := range container.Shares {
			use := bootspec.PathUse{Path: share.Source, MountPoint: share.MountPoint}
			if slices.Contains(names, container.Name) && vmspec.IsExcludedFromBackups(service.Spec, use) {
				sources = append(sources, share.Source)
			}
		}
	}
	return sources
}

// settingsOfOrphan returns the settings that a pod keeps for a service which the source no longer has.
func settingsOfOrphan(pod *blixardv1.VMSpec) *blixardv1.VMSpec {
	settings := settingsOf(pod)

	// setSurvival derives these again.
	settings.Copies = 0
	if settings.OnHostLoss == replace && !writesDisks(pod) {
		settings.OnHostLoss = 0
	}
	return settings
}

// outside returns the dependencies on services that are not in a pod.
func (g *Group) outside(list []Dependency) []Dependency {
	return reject(list, func(d Dependency) bool { return findGroup(g.PodServices, d.Service) != nil })
}

// conflictOf returns a setting for which two services of a pod have different values, or "". It changes a.
func conflictOf(a, b *blixardv1.VMSpec) string {
	// These values give up data, so one service can't choose them for another.
	const noBackup = "off"
	if (a.Backup == noBackup) != (b.Backup == noBackup) {
		return "backup"
	}
	if (a.OnHostLoss == replace) != (b.OnHostLoss == replace) {
		return "on_host_loss"
	}

	for _, key := range slices.Sorted(maps.Keys(a.Require)) {
		if value, ok := b.Require[key]; ok && value != a.Require[key] {
			return "the required label " + key
		}
	}
	a.Require = nil
	a.StartAfter = nil
	a.BackupExclude = nil

	first := a.ProtoReflect()
	second := b.ProtoReflect()
	fields := first.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if first.Has(field) && second.Has(field) && !first.Get(field).Equal(second.Get(field)) {
			return string(field.Name())
		}
	}
	return ""
}

// mergeDependencies returns one entry for each name, with the strictest condition. The result is sorted.
func mergeDependencies(list []*blixardv1.Dependency) (merged []*blixardv1.Dependency) {
	for _, dependency := range list {
		same := named(merged, dependency.Name)
		if same == nil {
			merged = append(merged, dependency)
			continue
		}
		same.Condition = max(same.Condition, dependency.Condition)
		same.Optional = same.Optional && dependency.Optional
	}
	slices.SortFunc(merged, func(a, b *blixardv1.Dependency) int { return cmp.Compare(a.Name, b.Name) })
	return merged
}
