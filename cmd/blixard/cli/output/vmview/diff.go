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
	for _, change := range nixflake.DiffPackages(from, to) {
		list = append(list, Difference{
			What: change.Name,
			From: strings.Join(change.From, " "),
			To:   strings.Join(change.To, " "),
		})
	}
	return list
}

// DiffSpecs compares two specs, without the places where their flakes come from.
func DiffSpecs(from, to *blixardv1.VMSpec) (list []Difference) {
	before := specfile.Flatten(from)
	after := specfile.Flatten(to)
	both := maps.Clone(before)
	maps.Copy(both, after)

	for _, field := range slices.Sorted(maps.Keys(both)) {
		// The values that a flake sets are shown like those of a spec. Its other fields only locate the flake, or are digests.
		name := strings.TrimPrefix(field, "flake.config.")
		if strings.HasPrefix(name, "flake.") || strings.HasPrefix(name, "activation.") {
			continue
		}
		if before[field] != after[field] {
			list = append(list, Difference{What: name, From: before[field], To: after[field]})
		}
	}
	return list
}
