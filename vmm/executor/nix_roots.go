package executor

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable"
)

// nixRunners holds a VM's Nix runners, which are GC roots until the VM is removed from this host. The
// VM's directory also has the symlinks booted and current.
type nixRunners struct {
	vmm.Runners
	// Up is set while the booted runner may have host interfaces that must be removed after its exit.
	Up bool `json:"up,omitempty"`
}

// runnerFor returns the newest runner if it was built for a spec generation, and "" otherwise. The receiver may be nil.
func (r *nixRunners) runnerFor(generation uint32) string {
	if r == nil {
		return ""
	}
	return r.ForGeneration(generation)
}

// clone returns a copy, or an empty value if the receiver is nil.
func (r *nixRunners) clone() *nixRunners {
	if r == nil {
		return &nixRunners{}
	}
	return new(*r)
}

// recordBuild returns a copy with path as the runner of a spec generation.
func (r *nixRunners) recordBuild(path string, generation uint32) *nixRunners {
	next := r.clone()
	next.Runners = next.WithBuilt(path, generation)
	return next
}

// recordBoot returns a copy for an attempt that starts the assignment's runner.
func (r *nixRunners) recordBoot(a *logv1.Assignment) *nixRunners {
	next := r.clone()
	next.Runners = next.WithBooted(a.GetRunner().GetStorePath(), a.SpecGeneration)
	next.Up = true
	return next
}

// updateNixRoots makes exactly the VM's runners its GC roots, and updates the symlinks to them.
func (v *vm) updateNixRoots() {
	if v.h.cfg.Nix == nil {
		return
	}

	var err error
	switch {
	case v.rec == nil:
		err = v.h.cfg.Nix.SetRoots(v.uid)
	case v.rec.Nix == nil:
	// Without a record of the runners, keep the existing roots.
	default:
		err = errors.Join(
			v.h.cfg.Nix.SetRoots(v.uid, v.rec.Nix.Paths()...),
			replaceSymlink(v.paths.State, "booted", v.rec.Nix.Booted),
			replaceSymlink(v.paths.State, "current", v.rec.Nix.Current),
		)
	}
	if err != nil {
		v.h.cfg.Log.Warn("failed to update the Nix roots of a VM: its build may be collected, or kept too long", "uid", v.uid, "err", err)
	}
}

// replaceSymlink atomically points dir/name at target. An empty target changes nothing.
func replaceSymlink(dir, name, target string) error {
	if target == "" {
		return nil
	}
	path := filepath.Join(dir, name)
	if current, err := os.Readlink(path); err == nil && current == target {
		return nil
	}

	temp := path + ".new"
	_ = os.Remove(temp) // a crash may have left it
	if err := os.Symlink(target, temp); err != nil {
		return err
	}
	return durable.Rename(temp, path)
}

// reconcileNixRoots keeps the GC roots of the adopted VMs, and releases those of other VMs. Listed
// paths are kept until the next ReconcileRoots, and those of snapshots until the next KeepSnapshots.
func (h *Host) reconcileNixRoots(adopted []*vm) {
	if h.cfg.Nix == nil {
		return
	}

	present := map[string]bool{}
	for _, v := range adopted {
		present[v.uid] = true
		v.updateNixRoots()
	}

	for name := range h.cfg.Nix.Roots() {
		isOfVM := !strings.HasPrefix(name, keptPrefix) && !strings.HasPrefix(name, snapshotRootPrefix)
		if isOfVM && !present[name] {
			h.warnIfError("failed to release the build of a VM", h.cfg.Nix.SetRoots(name))
		}
	}
}
