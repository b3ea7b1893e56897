package world

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// This file simulates the paths and the GC roots of a Nix store.

// NixStore is a machine's Nix store with its GC roots. Both survive a power loss.
type NixStore struct {
	Paths map[string]bool
	Roots map[string][]string // by the uid of a VM, or by a prefix such as KeptPrefix with a name
}

// newNixStore returns an empty store.
func newNixStore() NixStore {
	return NixStore{Paths: map[string]bool{}, Roots: map[string][]string{}}
}

// StorePath returns the store path of a spec's runner, which is the same on every machine.
func StorePath(uid string, spec *blixardv1.VMSpec) string {
	if flake := spec.GetFlake(); flake != nil {
		return flake.StorePath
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

// NewFlake returns an evaluated flake. Its system and its derivation follow from name. config may be nil.
func NewFlake(name string, config *blixardv1.MicrovmConfig) *blixardv1.Flake {
	sum := sha256.Sum256([]byte(name))
	path := "/nix/store/" + hex.EncodeToString(sum[:8])
	return &blixardv1.Flake{Ref: "github:me/" + name, StorePath: path, Derivation: path + ".drv", Config: config}
}

// IsRooted reports whether a path is in the store, and has a root.
func (s *NixStore) IsRooted(path string) bool {
	for _, paths := range s.Roots { // any order: only one has to match
		if slices.Contains(paths, path) {
			return s.Paths[path]
		}
	}
	return false
}

// WipeNixStore deletes the machine's Nix store with its roots, except the runners that guests have open.
func (m *Machine) WipeNixStore() {
	Emit(m.w, StoreLost{m})
	m.Nix = newNixStore()
	m.Dirs.Scan(func(uid string, dir *Dir) bool {
		dir.isBuildWiped = true
		if dir.HasProcess() && dir.Nix.Booted != "" {
			open := append([]string{dir.Nix.Booted}, dir.Nix.Activated...)
			for _, path := range open {
				m.Nix.Paths[path] = true
			}
			m.Nix.SetRoots(uid, open...)
		}
		return true
	})

	for _, snapshot := range SortedValues(m.Snapshots) {
		snapshot.HasLostRoot = true
	}
}

// cloneStoreTo replaces the store of a clone, which gets no snapshots.
func (m *Machine) cloneStoreTo(clone *Machine) {
	Emit(m.w, StoreLost{m}) // one of the two machines will be wiped
	clone.Nix = NixStore{Paths: maps.Clone(m.Nix.Paths), Roots: maps.Clone(m.Nix.Roots)}
	maps.DeleteFunc(clone.Nix.Roots, func(owner string, _ []string) bool {
		return strings.HasPrefix(owner, SnapshotPrefix) || strings.HasPrefix(owner, UploadPrefix)
	})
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
