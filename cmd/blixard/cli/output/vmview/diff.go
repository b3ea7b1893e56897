package vmview

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// FindGeneration returns the generation with a number, or nil.
func FindGeneration(all []*blixardv1.VMGeneration, n uint32) *blixardv1.VMGeneration {
	for _, g := range all {
		if g.Generation == n {
			return g
		}
	}
	return nil
}

// Difference is a field or a package with two values. A missing one is empty.
type Difference struct{ What, From, To string }

func (d Difference) String() string {
	return d.What + " " + cmp.Or(d.From, "none") + " → " + cmp.Or(d.To, "none")
}

// DiffPackages compares the packages of two systems.
func DiffPackages(from, to []string) (list []Difference) {
	for _, c := range nixflake.DiffPackages(from, to) {
		list = append(list, Difference{c.Name, strings.Join(c.From, " "), strings.Join(c.To, " ")})
	}
	return list
}

// DiffSpecs compares two specs, without the places where their flakes come from.
func DiffSpecs(from, to *blixardv1.VMSpec) (list []Difference) {
	a := specfile.Flatten(from)
	b := specfile.Flatten(to)
	both := maps.Clone(a)
	maps.Copy(both, b)
	for _, field := range slices.Sorted(maps.Keys(both)) {
		if name := strings.TrimPrefix(field, "flake.config."); a[field] != b[field] && !strings.HasPrefix(name, "flake.") {
			list = append(list, Difference{name, a[field], b[field]})
		}
	}
	return list
}
