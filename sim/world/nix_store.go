package world

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// This file simulates the paths and the GC roots of a Nix store.

// NixStore is a machine's Nix store with its GC roots. Both survive a power loss.
type NixStore struct {
	Paths map[string]bool
	Roots map[string][]string // by uid, which may follow PrebuildPrefix or SnapshotPrefix
}

// newNixStore returns an empty store.
func newNixStore() NixStore {
	return NixStore{Paths: map[string]bool{}, Roots: map[string][]string{}}
}

// StorePath returns the store path of a spec's runner, which is the same on every machine.
func StorePath(uid string, spec *blixardv1.VMSpec) string {
	// The runner of a flake does not depend on its VM, so a clone has the same one.
	if spec.GetFlake() != nil {
		uid = ""
		spec = proto.CloneOf(spec)
		spec.GetFlake().Attribute = ""
	}

	b := logv1.Encode(&blixardv1.VMSpec{
		Source:      spec.Source,
		Vcpus:       spec.Vcpus,
		MemoryBytes: spec.MemoryBytes,
		Hypervisor:  spec.Hypervisor,
		Interfaces:  spec.NixosInterfaces(),
		Shares:      spec.NixosShares(),
	})
	sum := sha256.Sum256(append(b, uid...))
	return "/nix/store/" + hex.EncodeToString(sum[:8])
}

// SetRoots replaces the roots of one owner.
func (s *NixStore) SetRoots(who string, paths ...string) {
	if len(paths) == 0 {
		delete(s.Roots, who)
		return
	}
	s.Roots[who] = paths
}

// Unrooted returns the paths that the collector may delete.
func (s *NixStore) Unrooted() (list []string) {
	kept := map[string]bool{}
	for _, who := range slices.Sorted(maps.Keys(s.Roots)) {
		for _, p := range s.Roots[who] {
			kept[p] = true
		}
	}

	for _, p := range slices.Sorted(maps.Keys(s.Paths)) {
		if !kept[p] {
			list = append(list, p)
		}
	}
	return list
}
