package strictfs

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
)

// System is the storage.System of a simulated daemon.
type System struct {
	*Process
	// Date and Monotonic are the two clocks of the machine.
	Date      func() time.Time
	Monotonic func() time.Duration
	// Keys is the source of random bytes.
	Keys *rand.Rand

	background []func()
	dates      time.Duration // makes each date differ from the last, as with a real clock
}

// Now returns the date.
func (s *System) Now() time.Time {
	s.dates++
	return s.Date().Add(s.dates)
}

// Uptime returns the monotonic clock.
func (s *System) Uptime() time.Duration { return s.Monotonic() }

// Sleep ends each wait at once, because nothing else runs during a call. The caller may repeat that call later.
func (*System) Sleep(context.Context, time.Duration) bool { return false }

// Go keeps a function for RunBackground.
func (s *System) Go(work func()) { s.background = append(s.background, work) }

// RunBackground runs the functions that Go has kept.
func (s *System) RunBackground() {
	waiting := s.background
	s.background = nil
	for _, work := range waiting {
		work()
	}
}

// ForEach makes the calls in their order.
func (*System) ForEach(paths []string, work func(path string)) {
	for _, path := range paths {
		work(path)
	}
}

// Random returns the bytes of Keys.
func (s *System) Random() io.Reader { return randomBytes{s.Keys} }

type randomBytes struct{ source *rand.Rand }

func (r randomBytes) Read(data []byte) (int, error) {
	for i := range data {
		data[i] = byte(r.source.Uint32())
	}
	return len(data), nil
}

// Format writes only the magic number of ext4.
func (*System) Format(_ context.Context, file vfs.File, size int64) error {
	if err := file.Truncate(size); err != nil {
		return err
	}
	const magicAt = 1080
	_, err := file.WriteAt([]byte{0x53, 0xef}, magicAt)
	return err
}

// Reclaim does nothing, because files have no owners.
func (*System) Reclaim(string) error { return nil }

// SendDirectory writes the files at the top of a directory, without attributes.
func (s *System) SendDirectory(_ context.Context, dir string, _ bool, w io.Writer, verify func() error) error {
	entries, err := s.ReadDir(dir)
	if err != nil {
		return err
	}

	files := map[string][]byte{}
	for _, entry := range entries {
		files[entry.Name] = s.disk.Content(filepath.Join(dir, entry.Name))
	}
	if err := verify(); err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(files)
}

// ReceiveDirectory creates the files that SendDirectory has written, without a sync.
func (s *System) ReceiveDirectory(dir string, r io.Reader, _ *storage.NixDirectory) error {
	var files map[string][]byte
	if err := json.NewDecoder(r).Decode(&files); err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(files)) {
		file, err := s.Open(filepath.Join(dir, name), os.O_CREATE|os.O_EXCL)
		if err != nil {
			return err
		}
		_, err = file.WriteAt(files[name], 0)
		if err := errors.Join(err, file.Close()); err != nil {
			return err
		}
	}
	return nil
}
