package docker

import (
	"cmp"
	"errors"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Matchers has the filters of a command by their keys. Each reports whether an item matches a value.
type Matchers[T any] map[string]func(item T, value string) (bool, error)

// Filter returns the items that match the values of --filter. An item must match each label, and one
// value of each other key.
func (m Matchers[T]) Filter(items []T, flags []string) (kept []T, _ error) {
	groups, err := m.parse(flags)
	if err != nil {
		return nil, err
	}

	isRejected := func(item T) bool {
		for _, group := range groups {
			if !m.matchesAny(item, group) {
				return true
			}
		}
		return false
	}
	return slices.DeleteFunc(slices.Clone(items), isRejected), nil
}

// condition is one value of --filter.
type condition struct{ key, value string }

// parse returns the values of --filter in groups of alternatives: one group for each label, and one for each other key.
func (m Matchers[T]) parse(flags []string) (map[string][]condition, error) {
	groups := map[string][]condition{}
	for _, flag := range flags {
		key, value, hasValue := strings.Cut(flag, "=")
		if !hasValue || m[key] == nil {
			keys := slices.Sorted(maps.Keys(m))
			return nil, failure.Usagef("--filter %s: want KEY=VALUE, with one of the keys %s", flag, strings.Join(keys, ", "))
		}

		// A trial finds an invalid value even if there are no items.
		var empty T
		if _, err := m[key](empty, value); err != nil {
			return nil, failure.Usagef("--filter %s: %v", flag, err)
		}

		group := key
		if key == "label" {
			group = flag
		}
		groups[group] = append(groups[group], condition{key: key, value: value})
	}
	return groups, nil
}

func (m Matchers[T]) matchesAny(item T, alternatives []condition) bool {
	return slices.ContainsFunc(alternatives, func(c condition) bool {
		matches, _ := m[c.key](item, c.value) // parse has checked the value
		return matches
	})
}

// hasLabel reports whether labels match KEY or KEY=VALUE.
func hasLabel(labels map[string]string, filter string) bool {
	key, want, hasValue := strings.Cut(filter, "=")
	value, exists := labels[key]
	return exists && (!hasValue || value == want)
}

// isOneOf reports whether actual is the value of a filter, which must be one of some choices.
func isOneOf(actual, value, choices string) (bool, error) {
	if !slices.Contains(strings.Split(choices, ", "), value) {
		return false, errors.New("want one of " + choices)
	}
	return actual == value, nil
}

// equalsBool reports whether actual is the value of a filter.
func equalsBool(actual bool, value string) (bool, error) {
	want, err := strconv.ParseBool(value)
	if err != nil {
		return false, errors.New("want true or false")
	}
	return actual == want, nil
}

// VMFilters are the filters of 'blixard ps'.
var VMFilters = Matchers[*blixardv1.VM]{
	"name": matchName,
	"id": func(vm *blixardv1.VM, value string) (bool, error) {
		return vm.GetName() == value, nil
	},
	"label": func(vm *blixardv1.VM, value string) (bool, error) {
		return hasLabel(labelsOf(vm), value), nil
	},
	"status": func(vm *blixardv1.VM, value string) (bool, error) {
		return isOneOf(State(vm), value, "created, restarting, running, removing, paused, exited, dead")
	},
	"exited": matchExitCode,
	"health": func(vm *blixardv1.VM, value string) (bool, error) {
		return isOneOf(cmp.Or(healthOf(vm), "none"), value, "starting, healthy, unhealthy, none")
	},
	"ancestor": matchImage,
	"volume":   matchMount,
	"network": func(vm *blixardv1.VM, value string) (bool, error) {
		return slices.Contains(networksOf(vm), value), nil
	},
	"publish": matchHostPorts,
}

// matchName matches a regular expression, with or without the slash that Docker puts before a name.
func matchName(vm *blixardv1.VM, value string) (bool, error) {
	pattern, err := regexp.Compile(value)
	if err != nil {
		return false, err
	}
	return pattern.MatchString(vm.GetName()) || pattern.MatchString("/"+vm.GetName()), nil
}

func matchExitCode(vm *blixardv1.VM, value string) (bool, error) {
	code, err := strconv.Atoi(value)
	return State(vm) == "exited" && int(vm.GetStatus().GetExitCode()) == code, err
}

// matchImage matches the id of a VM's image, or any spelling of its name.
func matchImage(vm *blixardv1.VM, value string) (bool, error) {
	if ImageID(vm) == value {
		return true, nil
	}

	// An invalid name has an empty reference.
	want, _ := vmspec.ImageReference("", value)
	reference, _ := vmspec.ImageReference("", imageName(vm))
	return want != "" && reference == want, nil
}

// matchMount matches the name of a volume, or a mount point.
func matchMount(vm *blixardv1.VM, value string) (bool, error) {
	matches := func(m mount) bool { return m.Name == value || m.Destination == value }
	return slices.ContainsFunc(mountsOf(vm), matches), nil
}

// matchHostPorts matches a port or a range, of which the VM must publish at least one port.
func matchHostPorts(vm *blixardv1.VM, value string) (bool, error) {
	want, err := specfile.ParsePortRange(value)
	if err != nil {
		return false, err
	}

	end := want.Port + max(want.Count, 1)
	for _, port := range Ports(vm) {
		isInRange := port.Host >= want.Port && port.Host < end
		if isInRange && strings.HasSuffix(port.Guest, specfile.ProtocolName(want.Protocol)) {
			return true, nil
		}
	}
	return false, nil
}

// PruneFilters returns the filters of 'blixard container prune'.
func PruneFilters() Matchers[*blixardv1.VM] {
	filters := maps.Clone(VMFilters)
	filters["until"] = func(vm *blixardv1.VM, value string) (bool, error) {
		var until time.Time
		err := ParseTime(&until, "", value)
		if value == "" || err != nil {
			return false, errors.New("want a time such as 2026-01-02T13:23:37Z, or a duration such as 1h")
		}
		return vm.GetCreateTime().AsTime().Before(until), nil
	}
	return filters
}

// VolumeFilters are the filters of 'blixard volume list'.
var VolumeFilters = Matchers[*blixardv1.Volume]{
	"name": func(v *blixardv1.Volume, value string) (bool, error) {
		return regexp.MatchString(value, v.GetName())
	},
	"label": func(v *blixardv1.Volume, value string) (bool, error) {
		return hasLabel(labelsOf(v), value), nil
	},
	"dangling": func(v *blixardv1.Volume, value string) (bool, error) {
		return equalsBool(len(v.GetStatus().GetUsers()) == 0, value)
	},
}

// ImageFilters are the filters of 'blixard images'.
var ImageFilters = Matchers[ImageRow]{
	"dangling": func(row ImageRow, value string) (bool, error) {
		return equalsBool(row.Repository == noName, value)
	},
	"reference": func(row ImageRow, pattern string) (bool, error) {
		matchesRepository, err := path.Match(pattern, row.Repository)
		matchesWithTag, _ := path.Match(pattern, row.Repository+":"+row.Tag) // the error would be the same
		return matchesRepository || matchesWithTag, err
	},
}
