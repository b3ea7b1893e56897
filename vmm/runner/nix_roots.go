package runner

import (
	"errors"
	"os"
	"path/filepath"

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

// runnerFor returns the newest runner if it was built for a spec generation, and "" otherwise.
func (b *nixRunners) runnerFor(generation uint32) string {
	if b == nil {
		return ""
	}
	return b.ForGeneration(generation)
}

// recordBuild returns a copy of b with path as the runner of a spec generation.
func (b *nixRunners) recordBuild(path string, generation uint32) *nixRunners {
	n := nixRunners{}
	if b != nil {
		n = *b
	}
	n.Runners = n.WithBuilt(path, generation)
	return &n
}

// recordBoot returns a copy of b for an attempt that starts the assignment's runner.
func (b *nixRunners) recordBoot(a *logv1.Assignment) *nixRunners {
	n := nixRunners{}
	if b != nil {
		n = *b
	}
	n.Runners = n.WithBooted(a.GetRunner().GetStorePath(), a.SpecGeneration)
	n.Up = true
	return &n
}

// updateNixRoots makes exactly the VM's runners its GC roots, and updates the symlinks to them.
func (v *vm) updateNixRoots() {
	if v.h.cfg.Nix == nil || v.rec != nil && v.rec.Nix == nil {
		return // without a record of the runners, keep the existing roots
	}
	var err error
	if v.rec == nil {
		err = v.h.cfg.Nix.SetRoots(v.uid)
	} else {
		err = errors.Join(v.h.cfg.Nix.SetRoots(v.uid, v.rec.Nix.Paths()...),
			replaceSymlink(v.paths.State, "booted", v.rec.Nix.Booted), replaceSymlink(v.paths.State, "current", v.rec.Nix.Current))
	}
	if err != nil {
		v.h.cfg.Log.Warn("failed to update the Nix roots of a VM: its build may be collected, or kept too long", "uid", v.uid, "err", err)
	}
}

// replaceSymlink atomically points dir/name at to. An empty target changes nothing.
func replaceSymlink(dir, name, to string) error {
	path := filepath.Join(dir, name)
	if at, err := os.Readlink(path); err == nil && at == to || to == "" {
		return nil
	}
	tmp := path + ".new"
	_ = os.Remove(tmp)
	return errors.Join(os.Symlink(to, tmp), durable.Rename(tmp, path))
}
