package rollout

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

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

// mergeSettings returns the settings of a pod. The value of one member applies to all, and two values are refused.
func mergeSettings(pod *Group) (*blixardv1.VMSpec, error) {
	selected := filter(pod.Members, func(g *Group) bool { return g.has((*Change).getsSpec) })
	merged := &blixardv1.VMSpec{}

	// The pod may have its settings from a member that stays as it is. setSurvival derives these two again.
	if slices.ContainsFunc(reject(pod.VMs[0].Containers(), (*Change).deletes), (*Change).keepsSpec) {
		merged = settingsOf(pod.VMs[0].Before.Spec)
		merged.Copies = 0
		if merged.OnHostLoss == replace {
			merged.OnHostLoss = 0
		}
	}

	for i, member := range selected {
		settings := settingsOf(member.Spec)
		for _, other := range selected[:i] {
			if field := conflictOf(settingsOf(other.Spec), settings); field != "" {
				return nil, refuse("give both the same value", "%s and %s differ in %s, which their pod has only once", member.title(), other.Name, field)
			}
		}

		if len(settings.Devices) > 0 { // Merge appends lists
			merged.Devices = nil
		}
		proto.Merge(merged, settings)
	}
	return merged, nil
}

// conflictOf returns a setting for which two members of a pod have different values, or "". It changes a.
func conflictOf(a, b *blixardv1.VMSpec) string {
	// These values give up data, so one member can't choose them for another.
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
