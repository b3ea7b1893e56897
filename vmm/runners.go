package vmm

import (
	"slices"
)

// Runners lists the Nix store paths of one VM on a host. The paths must not be garbage collected: a
// running VM is stopped by its own runner, and the cluster learns of a build only after its end. ReconcileRoots keeps
// the earlier ones.
type Runners struct {
	// Booted is the runner of the newest attempt.
	Booted string `json:"booted,omitempty"`
	// Activated has the runners to which that attempt has switched, the newest last. Its processes may use any of them.
	Activated []string `json:"activated,omitempty"`
	// Current is the runner that was built last, for the spec of Generation.
	Current    string `json:"current,omitempty"`
	Generation uint32 `json:"generation,omitempty"`
}

// ForGeneration returns Current if it was built for a spec generation, and "" otherwise.
func (r Runners) ForGeneration(generation uint32) string {
	if r.Generation != generation {
		return ""
	}
	return r.Current
}

// WithBuilt returns r with path as the newest build, for a spec generation.
func (r Runners) WithBuilt(path string, generation uint32) Runners {
	r.Current = path
	r.Generation = generation
	return r
}

// WithBooted returns r with path as the runner of the next attempt. The path may be older than
// Current.
func (r Runners) WithBooted(path string, generation uint32) Runners {
	if r.Current == "" {
		r = r.WithBuilt(path, generation)
	}
	r.Booted = path
	r.Activated = nil
	return r
}

// WithActivated returns r after a switch of the newest attempt to path.
func (r Runners) WithActivated(path string) Runners {
	r.Activated = append(slices.Clone(r.Activated), path)
	return r
}

// Active returns the runner whose system the newest attempt runs.
func (r Runners) Active() string {
	if len(r.Activated) == 0 {
		return r.Booted
	}
	return r.Activated[len(r.Activated)-1]
}

// Paths returns all paths, without duplicates.
func (r Runners) Paths() (all []string) {
	for _, path := range append([]string{r.Booted, r.Current}, r.Activated...) {
		if path != "" && !slices.Contains(all, path) {
			all = append(all, path)
		}
	}
	return all
}
