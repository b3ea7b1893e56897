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
	groups := map[string][][2]string{}
	for _, flag := range flags {
		key, value, ok := strings.Cut(flag, "=")
		if !ok || m[key] == nil {
			return nil, failure.Usagef("--filter %s: want KEY=VALUE, with one of the keys %s", flag, strings.Join(slices.Sorted(maps.Keys(m)), ", "))
		}
		var empty T
		if _, err := m[key](empty, value); err != nil {
			return nil, failure.Usagef("--filter %s: %v", flag, err)
		}
		group := key
		if key == "label" {
			group = flag
		}
		groups[group] = append(groups[group], [2]string{key, value})
	}
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool {
		for _, group := range groups {
			if !slices.ContainsFunc(group, func(f [2]string) bool { ok, _ := m[f[0]](item, f[1]); return ok }) {
				return true
			}
		}
		return false
	}), nil
}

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
	"name": func(v *blixardv1.VM, value string) (bool, error) {
		pattern, err := regexp.Compile(value)
		return err == nil && (pattern.MatchString(v.GetName()) || pattern.MatchString("/"+v.GetName())), err
	},
	"id":    func(v *blixardv1.VM, value string) (bool, error) { return v.GetName() == value, nil },
	"label": func(v *blixardv1.VM, value string) (bool, error) { return hasLabel(labelsOf(v), value), nil },
	"status": func(v *blixardv1.VM, value string) (bool, error) {
		return isOneOf(State(v), value, "created, restarting, running, removing, paused, exited, dead")
	},
	"exited": func(v *blixardv1.VM, value string) (bool, error) {
		code, err := strconv.Atoi(value)
		return State(v) == "exited" && int(v.GetStatus().GetExitCode()) == code, err
	},
	"health": func(v *blixardv1.VM, value string) (bool, error) {
		return isOneOf(cmp.Or(healthOf(v), "none"), value, "starting, healthy, unhealthy, none")
	},
	"ancestor": func(v *blixardv1.VM, value string) (bool, error) {
		want, _ := vmspec.ImageReference("", value)
		reference, _ := vmspec.ImageReference("", imageName(v))
		return want != "" && reference == want || ImageID(v) == value, nil
	},
	"volume": func(v *blixardv1.VM, value string) (bool, error) {
		return slices.ContainsFunc(mountsOf(v), func(m mount) bool { return m.Name == value || m.Destination == value }), nil
	},
	"network": func(v *blixardv1.VM, value string) (bool, error) { return slices.Contains(networksOf(v), value), nil },
	"publish": func(v *blixardv1.VM, value string) (bool, error) {
		r, err := specfile.ParsePortRange(value)
		return err == nil && slices.ContainsFunc(Ports(v), func(p Port) bool {
			return p.Host >= r.Port && p.Host < r.Port+max(r.Count, 1) && strings.HasSuffix(p.Guest, specfile.ProtocolName(r.Protocol))
		}), err
	},
}

// PruneFilters returns the filters of 'blixard container prune'.
func PruneFilters() Matchers[*blixardv1.VM] {
	filters := maps.Clone(VMFilters)
	filters["until"] = func(v *blixardv1.VM, value string) (bool, error) {
		var until time.Time
		if value == "" || ParseTime(&until, "", value) != nil {
			return false, errors.New("want a time such as 2026-01-02T13:23:37Z, or a duration such as 1h")
		}
		return v.GetCreateTime().AsTime().Before(until), nil
	}
	return filters
}

// VolumeFilters are the filters of 'blixard volume list'.
var VolumeFilters = Matchers[*blixardv1.Volume]{
	"name":  func(v *blixardv1.Volume, value string) (bool, error) { return regexp.MatchString(value, v.GetName()) },
	"label": func(v *blixardv1.Volume, value string) (bool, error) { return hasLabel(labelsOf(v), value), nil },
	"dangling": func(v *blixardv1.Volume, value string) (bool, error) {
		return equalsBool(len(v.GetStatus().GetUsers()) == 0, value)
	},
}

// ImageFilters are the filters of 'blixard images'.
var ImageFilters = Matchers[ImageRow]{
	"dangling": func(i ImageRow, value string) (bool, error) { return equalsBool(i.Repository == noName, value) },
	"reference": func(i ImageRow, value string) (bool, error) {
		repository, err := path.Match(value, i.Repository)
		tagged, _ := path.Match(value, i.Repository+":"+i.Tag)
		return repository || tagged, err
	},
}
