// Package templates stores the templates of a host, and creates missing ones in the background.
//
// A template is one file, which gets its name when it is complete:
//
//	memory (sparse) | state of the devices | size of the memory (8 bytes) | checksum (4)
//
// The files are a cache, and several daemons may share their directory. A VM keeps its template open, so a
// deletion at any time affects only later starts.
package templates

import (
	"cmp"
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
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage"
)

// Recipe describes a template.
type Recipe struct {
	Name string
	// Sealed is set for a hypervisor that opens the memory for writing. Such a hypervisor gets a sealed copy.
	Sealed bool
	// Boot runs a guest whose memory is the given file, and returns the state of its devices.
	Boot func(ctx context.Context, memory *os.File) (state []byte, err error)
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
	retryDelay = 2 * time.Minute
	// sweepInterval is how long the memory of a template stays loaded without a VM, at most.
	sweepInterval = 10 * time.Minute
	// queueTimeout is longer than any wait in Store.wanted.
	queueTimeout = time.Hour
	// minFreeBytes must be free before a template is created.
	minFreeBytes = 1 << 30
)

var fileName = regexp.MustCompile(`^[0-9a-f]{32}\.template$`)

// NewStore returns the store in dir. Only Run creates templates.
func NewStore(dir string, log *slog.Logger) *Store {
	return &Store{
		dir: dir, log: log, wanted: make(chan Recipe, vmm.MaxTemplates),
		loaded: map[string]*Template{}, blocked: map[string]time.Time{}, failures: map[string]int{},
	}
}

func (s *Store) pathOf(name string) string { return filepath.Join(s.dir, name+".template") }

// Open returns a template, which the caller closes. For a missing or damaged one, Open returns nil and orders its creation.
func (s *Store) Open(ctx context.Context, r Recipe) *Template {
	s.mu.Lock()
	defer s.mu.Unlock()
	t, err := s.open(ctx, r)
	if err == nil {
		return t
	}
	if !errors.Is(err, os.ErrNotExist) {
		s.log.Warn("can't use a template", "template", r.Name, "err", err)
	}
	s.unload(r.Name)
	if errors.Is(err, errDamaged) || errors.Is(err, unix.EIO) {
		s.remove(r.Name)
	}
	if time.Now().After(s.blocked[r.Name]) {
		select {
		case s.wanted <- r:
			s.blocked[r.Name] = time.Now().Add(queueTimeout)
		default: // a later start orders it again
		}
	}
	return nil
}

// checkPrivate fails if another user could replace a template, or read the keys of its kernel.
func (s *Store) checkPrivate() error {
	var st unix.Stat_t
	err := unix.Stat(s.dir, &st)
	if err == nil && (int(st.Uid) != os.Geteuid() || st.Mode&0o077 != 0) {
		return fmt.Errorf("other users can enter %s: give it to the daemon's user, with mode 700", s.dir)
	}
	return err
}

func (s *Store) open(ctx context.Context, r Recipe) (t *Template, err error) {
	if err := s.checkPrivate(); err != nil {
		return nil, err
	}
	if s.hasChanged(r.Name) {
		s.unload(r.Name)
	}
	if err := os.Chtimes(s.pathOf(r.Name), time.Time{}, time.Now()); err != nil {
		return nil, err
	}
	info, err := os.Stat(s.pathOf(r.Name))
	if err != nil {
		return nil, err
	}

	if t = s.loaded[r.Name]; t == nil {
		if t, err = readFile(ctx, s.pathOf(r.Name), r.Sealed); err != nil {
			return nil, err
		}
		s.loaded[r.Name] = t
	}
	t.checked = info
	return newTemplate(r.Name, t.memory, t.State)
}

// hasChanged reports whether the file of a loaded template was modified since its last use. Guests can map that file.
func (s *Store) hasChanged(name string) bool {
	t := s.loaded[name]
	if t == nil {
		return false
	}
	now, err := os.Stat(s.pathOf(name))
	return err != nil || now.Size() != t.checked.Size() || !now.ModTime().Equal(t.checked.ModTime())
}

// Discard deletes a template from which a VM has failed to start. The next one is created after a delay, which doubles each time.
func (s *Store) Discard(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remove(name)
	if time.Now().After(s.blocked[name]) { // many VMs may have failed with the same file
		s.blocked[name] = time.Now().Add(retryDelay << min(s.failures[name], 9))
		s.failures[name]++
	}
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

// Run creates the ordered templates, one at a time, and deletes unused ones, until ctx ends. inUse returns the
// templates of the running VMs.
func (s *Store) Run(ctx context.Context, inUse func() map[string]bool) {
	defer s.unloadAll(nil)
	for {
		s.deleteUnused()
		select {
		case <-ctx.Done():
			return
		case <-time.After(sweepInterval):
			s.unloadAll(inUse())
		case r := <-s.wanted:
			err := s.create(ctx, r)
			s.mu.Lock()
			delete(s.blocked, r.Name)
			if err != nil && ctx.Err() == nil {
				s.log.Warn("failed to create a template: VMs boot their kernel", "template", r.Name, "err", err)
				s.blocked[r.Name] = time.Now().Add(retryDelay)
			}
			s.mu.Unlock()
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

func (s *Store) deleteUnused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	entries, _ := os.ReadDir(s.dir) // create reports a problem
	var all []vmm.TemplateUse
	for _, e := range entries {
		if info, err := e.Info(); err == nil && fileName.MatchString(e.Name()) {
			all = append(all, vmm.TemplateUse{Name: e.Name()[:32], At: info.ModTime().UnixNano()})
		} else if err == nil && strings.HasPrefix(e.Name(), durable.TempPrefix) && time.Since(info.ModTime()) > queueTimeout {
			_ = os.Remove(filepath.Join(s.dir, e.Name())) // left by a crash
		}
	}
	for _, name := range vmm.UnusedTemplates(all, time.Now().UnixNano(), vmm.MaxTemplateIdle, vmm.MaxTemplates) {
		s.remove(name)
	}
}

func (s *Store) create(ctx context.Context, r Recipe) error {
	lock, err := s.lockName(ctx, r.Name)
	if err != nil {
		return err
	}
	defer lock.Close()
	if _, err := os.Stat(s.pathOf(r.Name)); err == nil {
		return nil // by another daemon
	}
	if err := storage.CheckFreeSpace(s.dir, minFreeBytes); err != nil {
		return err
	}
	memory, err := newMemory() // a full disk would crash a guest whose memory is a file there
	if err != nil {
		return err
	}
	defer memory.Close()
	begin := time.Now()
	state, err := r.Boot(ctx, memory)
	if err != nil {
		return fmt.Errorf("boot its guest: %w", err)
	}
	if err := writeFile(ctx, s.pathOf(r.Name), memory, state); err != nil {
		return err
	}
	s.log.Info("created a template", "template", r.Name, "took", time.Since(begin))
	return nil
}

// lockName waits until no other daemon creates a template. Closing the result releases the lock.
func (s *Store) lockName(ctx context.Context, name string) (*os.File, error) {
	if err := cmp.Or(durable.MkdirAll(s.dir, 0o700), s.checkPrivate()); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(s.dir, ".lock"), os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: int64(crc32.ChecksumIEEE([]byte(name))), Len: 1}
	for err == nil && unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &lock) == unix.EAGAIN {
		select {
		case <-ctx.Done():
			return nil, errors.Join(ctx.Err(), f.Close())
		case <-time.After(200 * time.Millisecond):
		}
	}
	return f, err
}
