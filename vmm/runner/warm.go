package runner

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guestconn"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/storage"
)

// A warm VM boots once, and later starts from its saved memory:
//
//	cold start ──► the agent responds ──► the memory is saved under a key
//	next start: same key  ──► the saved boot is resumed and resynced
//	            otherwise ──► cold start
//
//	STATE/boots/<boot of this host>/<uid>/manifest.json   with the key
//	STATE/boots/<boot of this host>/<uid>/memory
//
// The key covers everything that the memory depends on: QEMU's arguments and version, the CPU, and
// the digests of the kernel, initrd and disks. The arguments include the VM's name, uid and
// addresses, so a saved boot belongs to one VM and is removed with it. Saved boots are an LRU cache.
// A host reboot clears the cache, because the host's kernel may have changed.
//
// For the cluster, a warm start is a normal start, with the same action, lease and shim.

// warmAgentTimeout is how long to wait for the guest's agent before a boot is saved.
var warmAgentTimeout = 2 * time.Minute

// boots is the cache of saved boots.
type boots struct {
	dir string
	mu  sync.Mutex // held while a boot is renamed or removed
}

func (l layout) bootsDir() string { return filepath.Join(l.state, "boots") }

func (b *boots) dirOf(uid string) string { return filepath.Join(b.dir, uid) }

// openCache removes saved boots that are incomplete, from an earlier host boot, or of VMs that are
// not in uids.
func (b *boots) openCache(all, boot string, uids []string) error {
	b.dir = filepath.Join(all, boot)
	if err := os.MkdirAll(b.dir, 0o700); err != nil {
		return err
	}
	err := keepOnly(all, map[string]bool{boot: true})
	here := map[string]bool{}
	for _, uid := range uids {
		_, lost := os.Lstat(filepath.Join(b.dirOf(uid), storage.ManifestFile))
		here[uid] = lost == nil
	}
	return errors.Join(err, keepOnly(b.dir, here))
}

func keepOnly(dir string, keep map[string]bool) (err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if !keep[e.Name()] {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// commitBoot renames tmp to a VM's saved boot, and evicts the least recently used boot if the cache
// is full.
func (b *boots) commitBoot(tmp, uid string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := errors.Join(os.RemoveAll(b.dirOf(uid)), os.Rename(tmp, b.dirOf(uid))); err != nil {
		return err
	}
	entries, err := os.ReadDir(b.dir)
	if err != nil {
		return err
	}
	var list []vmm.Boot
	for _, e := range entries {
		st, err := os.Lstat(filepath.Join(b.dir, e.Name(), storage.ManifestFile))
		if err == nil && filepath.Ext(e.Name()) != storage.NewSuffix {
			list = append(list, vmm.Boot{UID: e.Name(), Used: st.ModTime().UnixNano()})
		}
	}
	if oldest := vmm.BootToEvict(list, uid, vmm.MostBoots); oldest != "" {
		return os.RemoveAll(b.dirOf(oldest))
	}
	return nil
}

// lookupBoot verifies a VM's saved boot, marks it as used and returns its directory. The result is
// "" if no boot has this key.
func (b *boots) lookupBoot(ctx context.Context, uid, key string) (string, error) {
	dir := b.dirOf(uid)
	m, _, err := storage.ReadManifest(dir)
	if errors.Is(err, storage.ErrNoSnapshot) {
		return "", nil
	}
	if err == nil && m.Key != key {
		return "", nil
	}
	if err == nil {
		err = storage.VerifyChecksums(ctx, dir, m)
	}
	if err != nil {
		return "", err
	}
	now := time.Now()
	return dir, os.Chtimes(filepath.Join(dir, storage.ManifestFile), now, now)
}

func (b *boots) removeBoot(uid string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return os.RemoveAll(b.dirOf(uid))
}

// forgetBoot removes the VM's saved boot, if there is one.
func (v *vm) forgetBoot() {
	if err := v.h.boots.removeBoot(v.uid); err != nil {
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
	r, can := d.(driver.Restorer)
	rc, comes := d.(driver.Receiver)
	if !canStartWarm(a) || !can || !comes || v.rec.Machine == "" {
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
	dir, err := v.h.boots.lookupBoot(ctx, v.uid, key)
	if ctx.Err() != nil {
		return c, storage.ErrSuperseded
	}
	if err != nil {
		v.h.cfg.Log.Warn("can't use a saved boot; starting the VM cold", "vm", a.Instance, "err", err)
	}
	if dir == "" || err != nil {
		v.forgetBoot()
		v.pendingBootKey = key
		return c, nil
	}
	v.rec.Warm, v.rec.Warming, v.rec.Untold = true, true, a.Assignment.GetName()
	return rc.PrepareIncoming(ctx, v.placeWithUser(), a.Instance, c)
}

// variableArguments are arguments that differ between equal starts. Each daemon measures the
// frequency of the same counter again.
var variableArguments = regexp.MustCompile(`\s(blixard\.attempt|tsc_early_khz|tsc)=[0-9]+`)

// bootKey returns a hash that is equal for two starts that can use the same saved boot.
func (v *vm) bootKey(r driver.Restorer, a vmm.Action, c driver.Command) (string, error) {
	words := []string{"1", v.h.versions[v.rec.Hypervisor], r.MachineName(a.Assignment.GetSpec())}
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
	err := errors.New("its hypervisor does not support saved boots")
	if s, can := v.session.(driver.Saver); can {
		err = s.LoadMemory(load, v.h.boots.dirOf(v.uid))
	}
	if v.h.ctx.Err() != nil {
		return v.h.ctx.Err() // the host is closing: the next daemon checks the instance
	}
	if err == nil && load.Err() != nil {
		err = storage.ErrSuperseded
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
		if end := v.killInstance(context.WithoutCancel(ctx), a.Instance); end != nil {
			return errors.Join(err, end)
		}
		if load.Err() != nil {
			return v.failStart(driver.StartFailed, storage.ErrSuperseded)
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
var interruptedExit = &vmm.Exit{Code: 1, Reason: driver.Interrupted, Message: "the daemon ended while it was started from its saved boot, so it is started again, cold"}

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
		for {
			ask, done := context.WithTimeout(ctx, guestconn.AgentCallTimeout)
			err := v.h.agents.Ping(ask, filepath.Join(v.paths.Run, driver.AgentSocket))
			done()
			if err == nil {
				break
			}
			if ctx.Err() != nil || shims.Dead(v.paths.Run) {
				v.h.cfg.Log.Info("the boot of a VM is not saved, because no guest agent has responded", "vm", i, "err", err)
				return
			}
			select {
			case <-ctx.Done():
			case <-time.After(guestconn.AgentRetry):
			}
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
	s, can := v.session.(driver.Saver)
	if !v.alive || v.rec.Instance != i || !can || !v.ready || v.paused || v.leaving != nil || v.rec.Incoming || v.rec.HandedOver != 0 {
		return nil, nil
	}
	ctx, cancel := v.withCancel(v.h.ctx, &v.stopSave)
	defer cancel()
	b := &v.h.boots
	tmp := b.dirOf(v.uid) + storage.NewSuffix
	defer os.RemoveAll(tmp)
	// No space is reserved for saved boots, so use at most a quarter of the free space.
	if err := storage.CheckFreeSpace(b.dir, 4*int64(max(v.rec.BootMiB, 1))<<20); err != nil {
		return nil, err
	}
	m := &storage.Manifest{Instance: i, Hypervisor: v.rec.Hypervisor, Version: v.h.versions[v.rec.Hypervisor], Machine: v.rec.Machine, Key: key}
	err := v.saveGuest(ctx, s, &logv1.VMSpec{}, tmp, m)
	if err == nil {
		m.Files, err = storage.ChecksumFiles(ctx, tmp)
	}
	if err == nil {
		err = storage.WriteManifest(tmp, m)
	}
	if err == nil {
		err = b.commitBoot(tmp, v.uid)
	}
	return m, err
}
