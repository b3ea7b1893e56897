package runner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
)

// built holds a VM's Nix runners, which are GC roots until the VM is removed from this host. The
// VM's directory also has the symlinks booted and current.
type built struct {
	vmm.Runners
	// Up is set while the booted runner may have host interfaces that must be removed after its exit.
	Up bool `json:"up,omitempty"`
}

// runnerFor returns the newest runner if it was built for a spec generation, and "" otherwise.
func (b *built) runnerFor(generation uint32) string {
	if b == nil {
		return ""
	}
	return b.ForGeneration(generation)
}

// recordBuild returns a copy of b with path as the runner of a spec generation.
func (b *built) recordBuild(path string, generation uint32) *built {
	n := built{}
	if b != nil {
		n = *b
	}
	n.Runners = n.WithBuilt(path, generation)
	return &n
}

// recordBoot returns a copy of b for an attempt that starts the assignment's runner.
func (b *built) recordBoot(a *logv1.Assignment) *built {
	n := built{}
	if b != nil {
		n = *b
	}
	n.Runners, n.Up = n.WithBooted(a.GetRunner().GetStorePath(), a.SpecGeneration), true
	return &n
}

// updateNixRoots makes exactly the VM's runners its GC roots, and updates the symlinks to them.
func (v *vm) updateNixRoots() {
	if v.h.cfg.Nix == nil || v.rec != nil && v.rec.Nix == nil {
		return // without a record of the runners, keep the existing roots
	}
	var err error
	if v.rec == nil {
		err = v.h.cfg.Nix.Hold(v.uid)
	} else {
		err = errors.Join(v.h.cfg.Nix.Hold(v.uid, v.rec.Nix.Paths()...),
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
	return errors.Join(os.Symlink(to, tmp), os.Rename(tmp, path))
}

const teardownTimeout = 20 * time.Second

// releaseResources releases the volumes, disk ownership and taps of an instance that has no process.
// For a Nix VM, it also runs the booted runner's teardown scripts, which are idempotent.
func (v *vm) releaseResources() {
	if v.h.volumes.ReleaseVolumes(v.uid) {
		v.h.volumeQueue.push(v.h.volumes.RetryOrders)
	}
	v.reclaimDisks()
	if v.rec != nil && v.rec.Plugs > 0 {
		if err := v.h.links.Unplug(v.uid); err != nil {
			v.h.cfg.Log.Warn("failed to detach a VM from its networks; trying again when it is started or removed", "vm", v.rec.Instance, "err", err)
		}
	}
	if v.rec == nil || v.rec.Nix == nil || !v.rec.Nix.Up {
		return
	}
	v.h.warnIfError("failed to remove the disk with the SSH host key of a VM", microvm.RemoveHostKeyDisk(v.paths))
	v.h.warnIfError("failed to remove the disk with the agent of a VM", storage.RemoveStale(driver.MachineDir(v.paths), nix.AgentImage))
	for _, name := range []string{"tap-down", "macvtap-down"} {
		program := filepath.Join(v.rec.Nix.Booted, "bin", name)
		if _, err := os.Stat(program); err != nil {
			continue
		}
		if err := v.runScript(program); err != nil {
			v.h.cfg.Log.Info("failed to remove an interface of a VM", "vm", v.rec.Instance, "err", err)
		}
		if v.h.ctx.Err() != nil {
			return // interrupted: the next daemon repeats the teardown
		}
	}
	n := *v.rec.Nix
	n.Up = false
	v.rec.Nix = &n
	v.saveRecord()
}

// runScript runs a script of a Nix runner on the host, as the daemon's user.
func (v *vm) runScript(program string) error {
	ctx, cancel := context.WithTimeout(v.h.ctx, teardownTimeout)
	defer cancel()
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, program)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = []string{microvm.RunnerPath}, driver.MachineDir(v.paths), &out, &out
	if _, err := os.Stat(cmd.Dir); err != nil {
		cmd.Dir = "/"
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, driver.LastLines(out.String(), 3, 300))
	}
	return nil
}
