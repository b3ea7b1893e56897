package storage

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Boots is the cache of saved boots, from which warm VMs start:
//
//	STATE/boots/<boot of this host>/<uid>/manifest.json   with the key
//	STATE/boots/<boot of this host>/<uid>/memory
//
// A VM has at most one saved boot, and the least recently used one is evicted. A host reboot clears
// the cache, because the host's kernel may have changed.
type Boots struct {
	dir string
	mu  sync.Mutex // held while a boot is renamed or removed
}

// NewBoots returns the cache below the directory state, for one boot of the host.
func NewBoots(state, hostBoot string) *Boots {
	return &Boots{dir: filepath.Join(state, "boots", hostBoot)}
}

// Dir returns the directory of a VM's saved boot.
func (b *Boots) Dir(uid string) string { return filepath.Join(b.dir, uid) }

// Recover removes saved boots that are incomplete, from an earlier host boot, or of VMs that are
// not in uids.
func (b *Boots) Recover(uids []string) error {
	if err := os.MkdirAll(b.dir, 0o700); err != nil {
		return err
	}
	complete := map[string]bool{}
	for _, uid := range uids {
		complete[uid] = hostfs.Exists(filepath.Join(b.Dir(uid), ManifestName))
	}
	return errors.Join(keepOnly(filepath.Dir(b.dir), map[string]bool{filepath.Base(b.dir): true}), keepOnly(b.dir, complete))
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

// Save replaces a VM's saved boot atomically. fill writes the memory and the manifest into an empty
// directory.
func (b *Boots) Save(uid string, memoryMiB uint64, fill func(dir string) error) error {
	// No space is reserved for saved boots, so use at most a quarter of the free space.
	if err := CheckFreeSpace(b.dir, 4*int64(max(memoryMiB, 1))<<20); err != nil {
		return err
	}
	tmp := b.Dir(uid) + tempSuffix
	defer os.RemoveAll(tmp)
	if err := errors.Join(os.RemoveAll(tmp), os.Mkdir(tmp, 0o700)); err != nil {
		return err
	}
	if err := fill(tmp); err != nil {
		return err
	}
	return b.commit(tmp, uid)
}

// commit renames tmp to a VM's saved boot, and evicts the least recently used boot if the cache is
// full.
func (b *Boots) commit(tmp, uid string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := errors.Join(os.RemoveAll(b.Dir(uid)), durable.Rename(tmp, b.Dir(uid))); err != nil {
		return err
	}
	entries, err := os.ReadDir(b.dir)
	if err != nil {
		return err
	}
	var list []vmm.Boot
	for _, e := range entries {
		st, err := os.Lstat(filepath.Join(b.dir, e.Name(), ManifestName))
		if err == nil && filepath.Ext(e.Name()) != tempSuffix {
			list = append(list, vmm.Boot{UID: e.Name(), Used: st.ModTime().UnixNano()})
		}
	}
	if oldest := vmm.BootToEvict(list, uid, vmm.MostBoots); oldest != "" {
		return os.RemoveAll(b.Dir(oldest))
	}
	return nil
}

// Lookup verifies a VM's saved boot, marks it as used and returns its directory. The result is "" if
// no boot has this key.
func (b *Boots) Lookup(ctx context.Context, uid, key string) (string, error) {
	dir := b.Dir(uid)
	m, _, err := ReadManifest(dir)
	if errors.Is(err, errNoSnapshot) || err == nil && m.Key != key {
		return "", nil
	}
	if err == nil {
		err = m.Verify(ctx, dir)
	}
	if err != nil {
		return "", err
	}
	now := time.Now()
	return dir, os.Chtimes(filepath.Join(dir, ManifestName), now, now)
}

// Remove deletes a VM's saved boot, if it has one.
func (b *Boots) Remove(uid string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return os.RemoveAll(b.Dir(uid))
}
