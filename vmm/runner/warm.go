package runner

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// A warm VM boots once, and later starts from its saved memory:
//
//	cold start ──► the agent responds ──► the memory is saved under a key
//	next start: same key  ──► the saved boot is resumed and resynced
//	            otherwise ──► cold start
//
// The key covers everything that the memory depends on: QEMU's arguments and version, the CPU, and
// the digests of the kernel, initrd and disks. The arguments include the VM's name, uid and
// addresses, so a saved boot belongs to one VM and is removed with it. See storage.Boots.
//
// For the cluster, a warm start is a normal start, with the same action, lease and shim.

// warmAgentTimeout is how long to wait for the guest's agent before a boot is saved.
var warmAgentTimeout = 2 * time.Minute

// forgetBoot removes the VM's saved boot, if there is one.
func (v *vm) forgetBoot() {
	if err := v.h.boots.Remove(v.uid); err != nil {
		v.h.cfg.Log.Warn("failed to remove a saved boot", "vm", v.uid, "err", err)
	}
}

// canStartWarm reports whether a start may use a saved boot. Migrations, restores and paused VMs
// never do. The restrictions on warm specs are checked again, because another version of Blixard may
// have accepted the spec.
func canStartWarm(a vmm.Action) bool {
	s := a.Assignment.GetSpec()
	return s.GetWarm() && a.Verb == vmm.Start && a.Restore == nil && !a.Assignment.GetPaused() &&
		len(ownDisks(s)) == 0 && len(a.Assignment.GetVolumes()) == 0 && len(s.GetDevices()) == 0
}

// prepareWarm changes c to load the VM's saved boot, if one matches. Otherwise a warm VM starts
// cold, and its boot is saved later.
func (v *vm) prepareWarm(ctx context.Context, d driver.Driver, a vmm.Action, c driver.Command) (driver.Command, error) {
	v.pendingBootKey = ""
	r, ok := d.(driver.Restorer)
	rc, canReceive := d.(driver.Receiver)
	if !canStartWarm(a) || !ok || !canReceive || v.rec.Machine == "" {
		if !a.Assignment.GetSpec().GetWarm() {
			v.forgetBoot()
		}
		return c, nil
	}
	key, err := v.bootKey(r, a, c)
	if err != nil {
		return c, err
	}
	ctx, cancel := v.withCancel(ctx, &v.stopStart)
	defer cancel()
	dir, err := v.h.boots.Lookup(ctx, v.uid, key)
	if ctx.Err() != nil {
		return c, vmm.ErrSuperseded
	}
	if err != nil {
		v.h.cfg.Log.Warn("can't use a saved boot; starting the VM cold", "vm", a.Instance, "err", err)
	}
	if dir == "" || err != nil {
		v.forgetBoot()
		v.pendingBootKey = key
		return c, nil
	}
	v.rec.Warm, v.rec.Warming, v.rec.ResyncName = true, true, a.Assignment.GetName()
	return rc.PrepareIncoming(v.dirWithUser(), c)
}

// variableArguments are arguments that differ between equal starts. Each daemon measures the
// frequency of the same counter again.
var variableArguments = regexp.MustCompile(`\s(blixard\.attempt|tsc_early_khz|tsc)=[0-9]+`)

// bootKey returns a hash that is equal for two starts that can use the same saved boot.
func (v *vm) bootKey(r driver.Restorer, a vmm.Action, c driver.Command) (string, error) {
	words := []string{"1", v.h.installed(v.rec.Hypervisor).version, r.MachineName(a.Assignment.GetSpec()), fmt.Sprint(a.Assignment.GetSpecGeneration())}
	for _, w := range append([]string{c.Shape, c.KernelArgs}, c.Argv...) {
		words = append(words, variableArguments.ReplaceAllString(w, " $1"))
	}
	image := a.Assignment.GetSpec().GetImage()
	words = append(words, image.GetKernel().GetDigest(), image.GetInitrd().GetDigest())
	for _, d := range image.GetDisks() {
		st, err := os.Stat(storage.DiskPath(v.paths.State, d.Name))
		if err != nil {
			return "", err
		}
		words = append(words, d.Name, d.GetSource().GetDigest(), fmt.Sprint(st.Size(), st.ModTime().UnixNano()))
	}
	b, err := json.Marshal(words)
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:]), err
}

// resumeSavedBoot loads the saved boot into a new instance, and resumes the guest. If loading fails,
// it kills the instance, removes the saved boot and starts the VM cold.
func (v *vm) resumeSavedBoot(ctx context.Context, a vmm.Action) error {
	load, cancel := v.withCancel(ctx, &v.stopStart)
	defer cancel()
	err := errors.New("the hypervisor does not support saved boots")
	if s, ok := v.session.(driver.Saver); ok {
		err = s.LoadMemory(load, v.h.boots.Dir(v.uid))
	}
	if v.h.ctx.Err() != nil {
		return v.h.ctx.Err() // the host is closing: the next daemon checks the instance
	}
	if err == nil && load.Err() != nil {
		err = vmm.ErrSuperseded
	}
	if err == nil { // from here on, a later daemon resumes the paused guest
		r := *v.rec
		r.Warming = false
		if err = r.writeFile(v.paths.State); err == nil {
			v.rec = &r
		}
	}
	if err != nil {
		v.killed = true
		if killErr := v.killInstance(context.WithoutCancel(ctx), a.Instance); killErr != nil {
			return errors.Join(err, killErr)
		}
		if load.Err() != nil {
			return v.failStart(driver.StartFailed, vmm.ErrSuperseded)
		}
		v.h.cfg.Log.Warn("failed to resume a VM from its saved boot; starting it cold", "vm", a.Instance, "err", err)
		v.forgetBoot()
		return v.startInstance(ctx, a)
	}
	if err := v.withTimeout(ctx, v.session.Resume); err != nil {
		v.h.cfg.Log.Warn("failed to resume a VM from its saved boot; trying again", "vm", v.rec.Instance, "err", err)
	}
	return nil
}

// interruptedExit is the exit of an instance whose daemon ended while loading its saved boot. The
// guest has not run, so it restarts at once without a failure. The restart is cold, because the
// saved boot may have crashed the daemon.
var interruptedExit = &vmm.Exit{
	Code: 1, Reason: driver.Interrupted, Message: "the daemon ended while it was started from its saved boot, so it is started again, cold",
}

// abortWarmStart kills an instance that still waits for a saved boot from an earlier daemon.
func (v *vm) abortWarmStart() {
	v.killed = true
	if err := v.killInstance(v.h.ctx, v.rec.Instance); err != nil {
		v.h.cfg.Log.Warn("failed to end a VM that could not resume from its saved boot", "vm", v.rec.Instance, "err", err)
		return
	}
	v.rec.Exit = interruptedExit
	v.saveRecord()
	v.sendReport()
}

// saveBootWhenUp waits in the background for the agent of a cold-started guest, and then saves the
// boot. Only the daemon that started the guest does this, because later the guest is no longer
// freshly booted.
func (v *vm) saveBootWhenUp() {
	if v.pendingBootKey == "" || !v.ready || v.paused {
		return
	}
	key, i := v.pendingBootKey, v.rec.Instance
	v.pendingBootKey = ""
	v.h.workers.Go(func() {
		ctx, cancel := context.WithTimeout(v.h.ctx, warmAgentTimeout)
		defer cancel()
		if err := v.h.agents.WaitUntilUp(ctx, v.paths.Run, v.mayBeAlive); err != nil {
			v.h.cfg.Log.Info("the boot of a VM is not saved, because no guest agent has responded", "vm", i, "err", err)
			return
		}
		v.q.push(func() {
			if m, err := v.saveBoot(i, key); err != nil {
				v.h.cfg.Log.Warn("failed to save the boot of a VM: its next start is cold", "vm", i, "err", err)
			} else if m != nil {
				v.h.cfg.Log.Info("saved the boot of a VM", "vm", i, "paused_ms", m.PausedMs)
			}
		})
	})
}

// saveBoot saves the guest's memory under key. The result is nil if the instance has exited, is
// paused or is migrating.
func (v *vm) saveBoot(i shim.Instance, key string) (*storage.Manifest, error) {
	v.checkExit()
	s, ok := v.session.(driver.Saver)
	if !v.alive || v.rec.Instance != i || !ok || !v.ready || v.paused || v.sending != nil || v.rec.Incoming || v.rec.HandedOver != 0 {
		return nil, nil
	}
	ctx, cancel := v.withCancel(v.h.ctx, &v.stopSave)
	defer cancel()
	m := &storage.Manifest{Instance: i, Hypervisor: v.rec.Hypervisor, Version: v.h.installed(v.rec.Hypervisor).version, Machine: v.rec.Machine, Key: key}
	return m, v.h.boots.Save(v.uid, v.rec.BootMiB, func(dir string) error {
		if err := v.saveGuest(ctx, s, 0, dir, m); err != nil {
			return err
		}
		return m.Seal(ctx, dir)
	})
}
