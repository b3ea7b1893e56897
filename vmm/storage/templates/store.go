// Package templates stores the templates of a host, and creates missing ones in the background.
//
// A template is one file, which gets its name when it is complete:
//
//	memory in two parts (sparse) | state of the devices | size of the memory (8 bytes) | checksum (4)
//
// The files are a cache, and several daemons may share their directory. A VM keeps its template open, so a
// deletion at any time affects only later starts.
package templates

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
)

// Recipe describes a template.
type Recipe struct {
	Name string
	// Sealed is set for a hypervisor that opens the memory for writing. Such a hypervisor gets a sealed copy.
	Sealed bool
	// SecondAt is the offset of the second part in the file: a multiple of 1 MiB, and at least the size of the first.
	SecondAt int64
	// Boot runs a guest that has the given files in its memory, and returns its other state after it has ended.
	Boot func(ctx context.Context, memory Parts) (state []byte, err error)
}

// Store is a directory of templates. Any goroutine may call its methods.
type Store struct {
	dir    string
	log    *slog.Logger
	wanted chan Recipe

	mu       sync.Mutex
	loaded   map[string]*Template
	blocked  map[string]time.Time // until when a template is not created again
	failures map[string]int
}

const (
	// retryDelay is how long a template is not created again after a failure. Discard doubles it up to maxDoublings times.
	retryDelay   = 2 * time.Minute
	maxDoublings = 9
	// lockInterval is the pause between two attempts to get the lock of a template from another daemon.
	lockInterval = 200 * time.Millisecond
	// sweepInterval is how long the memory of a template stays loaded without a VM, at most. A sealed copy is
	// larger than all else that an idle node has.
	sweepInterval = time.Minute
	// markInterval is long, because the next start after a mark reads the whole file again (see hasChanged).
	markInterval = 24 * time.Hour
	// queueTimeout is longer than any wait in Store.wanted.
	queueTimeout = time.Hour
	// minFreeBytes must be free before a template is created.
	minFreeBytes = 1 << 30
)

const extension = ".template"

var fileName = regexp.MustCompile(`^[0-9a-f]{32}\.template$`)

// NewStore returns the store in dir. Only Run creates templates.
func NewStore(dir string, log *slog.Logger) *Store {
	return &Store{
		dir:      dir,
		log:      log,
		wanted:   make(chan Recipe, vmm.MaxTemplates),
		loaded:   map[string]*Template{},
		blocked:  map[string]time.Time{},
		failures: map[string]int{},
	}
}

func (s *Store) pathOf(name string) string { return filepath.Join(s.dir, name+extension) }

// Open returns a template, which the caller closes. For a missing or damaged one, Open returns nil and queues its creation.
func (s *Store) Open(ctx context.Context, recipe Recipe) *Template {
	s.mu.Lock()
	defer s.mu.Unlock()

	template, err := s.open(ctx, recipe)
	if err == nil {
		return template
	}

	if !errors.Is(err, os.ErrNotExist) {
		s.log.Warn("can't use a template", "template", recipe.Name, "err", err)
	}
	s.unload(recipe.Name)
	if errors.Is(err, errDamaged) || errors.Is(err, unix.EIO) {
		s.remove(recipe.Name)
	}
	s.enqueue(recipe)
	return nil
}

// enqueue asks Run to create a template, unless that is already queued or has failed recently.
func (s *Store) enqueue(recipe Recipe) {
	if s.isBlocked(recipe.Name) {
		return
	}
	select {
	case s.wanted <- recipe:
		s.blocked[recipe.Name] = time.Now().Add(queueTimeout)
	default: // a later start queues it again
	}
}

func (s *Store) isBlocked(name string) bool { return !time.Now().After(s.blocked[name]) }

// checkPrivate fails if another user could replace a template, or read the keys of its kernel.
func (s *Store) checkPrivate() error {
	var stat unix.Stat_t
	if err := unix.Stat(s.dir, &stat); err != nil {
		return fmt.Errorf("examine %s: %w", s.dir, err)
	}

	isPrivate := int(stat.Uid) == os.Geteuid() && stat.Mode&0o077 == 0
	if !isPrivate {
		return fmt.Errorf("other users can enter %s: give it to the daemon's user, with mode 700", s.dir)
	}
	return nil
}

// open loads a template unless it is loaded, and returns a copy with its own descriptor.
func (s *Store) open(ctx context.Context, recipe Recipe) (*Template, error) {
	if err := s.checkPrivate(); err != nil {
		return nil, err
	}
	if s.hasChanged(recipe.Name) {
		s.unload(recipe.Name)
	}

	// deleteUnused takes the time of modification for that of the last use.
	path := s.pathOf(recipe.Name)
	if err := os.Chtimes(path, time.Time{}, time.Now()); err != nil {
		return nil, err
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}

	loaded := s.loaded[recipe.Name]
	if loaded == nil {
		if recipe.Sealed {
			loaded, err = readSealedCopy(ctx, path, recipe.SecondAt)
		} else {
			loaded, err = readFile(ctx, path)
		}
		if err != nil {
			return nil, err
		}
		s.loaded[recipe.Name] = loaded
	}
	loaded.checked = info
	return newTemplate(recipe.Name, loaded.parts, loaded.State)
}

// hasChanged reports whether the file of a loaded template was modified since its last use. Guests can map that file.
func (s *Store) hasChanged(name string) bool {
	loaded := s.loaded[name]
	if loaded == nil {
		return false
	}

	present, err := os.Stat(s.pathOf(name))
	if err != nil {
		return true
	}
	return present.Size() != loaded.checked.Size() || !present.ModTime().Equal(loaded.checked.ModTime())
}

// Discard deletes a template from which a VM has failed to start. The next one is created after a delay, which doubles each time.
func (s *Store) Discard(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remove(name)

	// Many VMs may have failed with the same file, which counts as one failure.
	if s.isBlocked(name) {
		return
	}
	delay := retryDelay << min(s.failures[name], maxDoublings)
	s.blocked[name] = time.Now().Add(delay)
	s.failures[name]++
}

func (s *Store) unload(name string) {
	s.loaded[name].Close()
	delete(s.loaded, name)
}

func (s *Store) remove(name string) {
	s.unload(name)
	if err := os.Remove(s.pathOf(name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		s.log.Warn("failed to delete a template", "err", err)
	}
}

// Run creates the queued templates, one at a time, and deletes unused ones, until ctx ends. inUse returns the
// templates of the running VMs.
func (s *Store) Run(ctx context.Context, inUse func() map[string]bool) {
	defer s.unloadAll(nil)
	for {
		s.deleteUnused()
		select {
		case <-ctx.Done():
			return
		case <-time.After(sweepInterval):
			used := inUse()
			s.markUsed(used)
			s.unloadAll(used)
		case recipe := <-s.wanted:
			s.createQueued(ctx, recipe)
		}
	}
}

// createQueued creates a template from the queue. The next request for it is accepted at once, or retryDelay after a failure.
func (s *Store) createQueued(ctx context.Context, recipe Recipe) {
	err := s.create(ctx, recipe)

	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.blocked, recipe.Name)
	if err != nil && ctx.Err() == nil {
		s.log.Warn("failed to create a template: VMs boot their kernel", "template", recipe.Name, "err", err)
		s.blocked[recipe.Name] = time.Now().Add(retryDelay)
	}
}

// markUsed keeps templates from expiring while their VMs run, because a restart after a crash should find them.
func (s *Store) markUsed(names map[string]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name := range names {
		info, err := os.Stat(s.pathOf(name))
		if err != nil || time.Since(info.ModTime()) < markInterval {
			continue
		}
		if err := os.Chtimes(s.pathOf(name), time.Time{}, time.Now()); err != nil {
			s.log.Warn("failed to mark a template as used", "err", err)
		}
	}
}

// unloadAll releases the memory of the templates that are not in keep.
func (s *Store) unloadAll(keep map[string]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name := range s.loaded {
		if !keep[name] {
			s.unload(name)
		}
	}
}

// deleteUnused deletes the templates that were not used for long or are too many, and the temporary files of a crash.
func (s *Store) deleteUnused() {
	s.mu.Lock()
	defer s.mu.Unlock()

	_ = durable.Sweep(s.dir, ".") // the next sweep tries again

	var uses []vmm.TemplateUse
	entries, _ := os.ReadDir(s.dir) // create reports a problem
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil {
			continue
		}
		if fileName.MatchString(entry.Name()) {
			name := strings.TrimSuffix(entry.Name(), extension)
			uses = append(uses, vmm.TemplateUse{Name: name, At: info.ModTime().UnixNano()})
		}
	}

	for _, name := range vmm.UnusedTemplates(uses, time.Now().UnixNano(), vmm.MaxTemplateIdle, vmm.MaxTemplates) {
		s.remove(name)
	}
}

// create boots the guest of a recipe, and stores it as a template, unless that exists.
func (s *Store) create(ctx context.Context, recipe Recipe) error {
	lock, err := s.lockName(ctx, recipe.Name)
	if err != nil {
		return err
	}
	defer lock.Close()

	if _, err := os.Stat(s.pathOf(recipe.Name)); err == nil {
		return nil // another daemon has created it
	}
	if err := storage.CheckFreeSpace(vfs.OS, s.dir, minFreeBytes); err != nil {
		return err
	}

	memory, err := newParts() // a full disk would crash a guest whose memory is a file there
	if err != nil {
		return err
	}
	defer memory.close()

	begin := time.Now()
	state, err := recipe.Boot(ctx, memory)
	if err != nil {
		return fmt.Errorf("boot its guest: %w", err)
	}
	if err := writeFile(ctx, s.pathOf(recipe.Name), memory, recipe.SecondAt, state); err != nil {
		return err
	}
	s.log.Info("created a template", "template", recipe.Name, "took", time.Since(begin))
	return nil
}

// lockName waits until no other daemon creates a template. Closing the result releases the lock.
func (s *Store) lockName(ctx context.Context, name string) (*os.File, error) {
	if err := durable.MkdirAll(s.dir, 0o700); err != nil {
		return nil, err
	}
	if err := s.checkPrivate(); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(filepath.Join(s.dir, ".lock"), os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}

	// Each name locks one byte of the same file. The lock only saves work, so any other error than EAGAIN is ignored.
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: int64(crc32.ChecksumIEEE([]byte(name))), Len: 1}
	for unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &lock) == unix.EAGAIN {
		if !ctxtime.Sleep(ctx, lockInterval) {
			return nil, errors.Join(ctx.Err(), file.Close())
		}
	}
	return file, nil
}
