package artifact

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
)

var (
	// ErrDigest means that a name is not 64 lowercase hexadecimal digits.
	ErrDigest = errors.New("not a SHA-256 digest: want 64 lowercase hexadecimal digits")
	// ErrMissing means that the store does not have the artifact.
	ErrMissing = errors.New("no such artifact here")
	// ErrCorrupt means that the data do not match their digest or size.
	ErrCorrupt = errors.New("corrupt artifact")
	// ErrFull means that the disk has too little free space.
	ErrFull = errors.New("no space for the artifact")
)

// Store is one directory of artifacts. The methods may be called from any
// goroutine; one process has one Store of a directory.
type Store struct {
	dir string

	committing sync.Mutex // held from the check that a file is missing until it has its name

	putMu sync.Mutex           // held from the check of putAt until the file is deleted
	putAt map[string]time.Time // the last Put of each stored artifact in this process

	mu       sync.Mutex
	verified map[string]fingerprint // what was hashed in this process
	busy     map[string]*sync.Mutex // one fetch or check of a digest at a time
}

// Info is one stored artifact.
type Info struct {
	Digest string
	Size   uint64
}

// fingerprint has the attributes of a file that change with its content.
type fingerprint struct {
	ino          uint64
	size         int64
	ctime, mtime unix.Timespec
}

// Open opens or creates the store in dir, and removes incomplete files.
func Open(dir string) (*Store, error) {
	err := errors.Join(durable.Sweep(dir, "sha256/*"), durable.MkdirAll(filepath.Join(dir, "sha256"), 0o700))
	if err != nil {
		return nil, fmt.Errorf("open the artifact store: %w", err)
	}

	return &Store{dir: dir, putAt: map[string]time.Time{}, verified: map[string]fingerprint{}, busy: map[string]*sync.Mutex{}}, nil
}

func (s *Store) pathOf(digest string) (string, error) {
	if !ValidDigest(digest) {
		return "", fmt.Errorf("%w, not %.80q", ErrDigest, digest)
	}
	return filepath.Join(s.dir, "sha256", digest[:2], digest), nil
}

// ValidDigest reports whether a string can name an artifact.
func ValidDigest(digest string) bool {
	if len(digest) != 2*sha256.Size {
		return false
	}
	for _, c := range digest {
		if !strings.ContainsRune("0123456789abcdef", c) {
			return false
		}
	}
	return true
}

// Put durably stores the data of r, which must have the digest and size in bytes. If the artifact exists, r is not
// read. The error wraps ErrCorrupt for other data, and ErrFull if the disk has too little space.
func (s *Store) Put(ctx context.Context, r io.Reader, digest string, size uint64) error {
	path, err := s.pathOf(digest)
	if err != nil {
		return err
	}
	if s.notePut(digest, size) {
		return syncName(path)
	}
	defer s.notePut(digest, size)
	if err := s.checkSpace(digest, size); err != nil {
		return err
	}

	err = s.writeVerified(ctx, r, path, digest, size)
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return fmt.Errorf("%w: %s: free space on the disk of %s: %w", ErrFull, shortDigest(digest), s.dir, err)
	}
	return err
}

// syncName makes the name of an artifact durable, and that of its directory. A killed daemon or a failed sync may have left
// them only in the cache.
func syncName(path string) error {
	dir := filepath.Dir(path)
	if err := errors.Join(durable.SyncDir(dir), durable.SyncDir(filepath.Dir(dir))); err != nil {
		return fmt.Errorf("store artifact %s: %w", shortDigest(filepath.Base(path)), err)
	}
	return nil
}

// notePut reports whether an artifact is stored, and then protects it from Delete.
func (s *Store) notePut(digest string, size uint64) bool {
	s.putMu.Lock()
	defer s.putMu.Unlock()
	if !s.hasWithSize(digest, size) {
		return false
	}
	s.putAt[digest] = time.Now()
	return true
}

// reserveOf returns how much of a disk is left free, for the daemon's log and state: an eighth, but between 64 MiB
// and 1 GiB.
func reserveOf(diskBytes uint64) uint64 { return min(max(diskBytes/8, 64<<20), 1<<30) }

// checkSpace returns ErrFull if an artifact would not leave the reserve free.
func (s *Store) checkSpace(digest string, size uint64) error {
	var stat unix.Statfs_t
	if err := unix.Statfs(s.dir, &stat); err != nil {
		return fmt.Errorf("artifact store %s: %w", s.dir, err)
	}

	free := stat.Bavail * uint64(stat.Bsize)
	reserve := reserveOf(stat.Blocks * uint64(stat.Bsize))
	if free < reserve || size > free-reserve {
		return fmt.Errorf("%w: %s has %d MiB, the disk of %s has %d MiB free and reserves %d: free disk space",
			ErrFull, shortDigest(digest), size>>20, s.dir, free>>20, reserve>>20)
	}
	return nil
}

// writeVerified writes the data of r to a file that gets the name path only if they are right.
func (s *Store) writeVerified(ctx context.Context, r io.Reader, path, digest string, size uint64) error {
	if err := durable.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("store artifact %s: %w", shortDigest(digest), err)
	}
	file, err := durable.Create(path, 0o400)
	if err != nil {
		return fmt.Errorf("store artifact %s: %w", shortDigest(digest), err)
	}
	defer file.Close() // discards the file, unless Commit has synced it

	if err := copyVerified(file, contextReader{ctx, r}, digest, size); err != nil {
		return err
	}
	if err := s.commitIfMissing(file, digest, size); err != nil {
		return fmt.Errorf("store artifact %s: %w", shortDigest(digest), err)
	}
	return syncName(path)
}

// commitIfMissing gives a verified file its name, unless a concurrent Put was faster. That file must stay, because
// the executor may have let a VM read it, and its hypervisor could not open a replacement.
func (s *Store) commitIfMissing(file *durable.File, digest string, size uint64) error {
	// The slow part of Commit comes first, so that a large artifact does not delay the others.
	if err := file.Sync(); err != nil {
		return err
	}

	s.committing.Lock()
	defer s.committing.Unlock()
	if s.hasWithSize(digest, size) {
		return nil
	}
	if err := file.Commit(); err != nil {
		return err
	}

	// Without a fingerprint, the first use only hashes the file again.
	if stored, err := readFingerprint(file.Name()); err == nil {
		s.markVerified(digest, stored)
	}
	return nil
}

// copyVerified copies a stream, and returns ErrCorrupt unless it has the digest and size.
func copyVerified(to io.Writer, from io.Reader, digest string, size uint64) error {
	// One byte more than announced is enough to know that there is too much.
	const maxSize = 1 << 62 // so that the limit fits an int64
	limited := io.LimitReader(from, int64(min(size, maxSize))+1)

	sum := sha256.New()
	copied, err := io.Copy(io.MultiWriter(to, sum), limited)
	if err != nil {
		return fmt.Errorf("store artifact %s: after %d of %d bytes: %w", shortDigest(digest), copied, size, err)
	}

	if uint64(copied) > size {
		return fmt.Errorf("%w: %s has more bytes than the announced %d", ErrCorrupt, shortDigest(digest), size)
	}
	if uint64(copied) < size {
		return fmt.Errorf("%w: %s has fewer bytes than the announced %d", ErrCorrupt, shortDigest(digest), size)
	}
	if got := hex.EncodeToString(sum.Sum(nil)); got != digest {
		return fmt.Errorf("%w: the data for %s have the digest %s", ErrCorrupt, digest, got)
	}
	return nil
}

// contextReader ends a copy when its context does.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (r contextReader) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(b)
}

// Has returns the size of an artifact, and reports whether it exists. The content is not verified.
func (s *Store) Has(digest string) (size uint64, ok bool) {
	path, err := s.pathOf(digest)
	if err != nil {
		return 0, false
	}
	stored, err := readFingerprint(path)
	if err != nil {
		return 0, false
	}
	return uint64(stored.size), true
}

func (s *Store) hasWithSize(digest string, size uint64) bool {
	storedSize, exists := s.Has(digest)
	return exists && storedSize == size
}

// Path verifies an artifact and returns its file, which the caller must not change.
func (s *Store) Path(ctx context.Context, digest string) (string, error) {
	f, err := s.Open(ctx, digest)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return f.Name(), nil
}

// Open opens an artifact that was verified; the caller closes it. The error wraps ErrDigest, ErrMissing or ErrCorrupt
// for an invalid name, a missing file or a damaged one.
func (s *Store) Open(ctx context.Context, digest string) (*os.File, error) {
	path, err := s.pathOf(digest)
	if err != nil {
		return nil, err
	}
	unlock := s.lockDigest(digest)
	defer unlock()

	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %s", ErrMissing, digest)
	}
	if err != nil {
		return nil, fmt.Errorf("open artifact %s: %w", shortDigest(digest), err)
	}

	if err := s.verifyFile(ctx, file, path, digest); err != nil {
		_ = file.Close()
		return nil, fmt.Errorf("open artifact %s: %w", shortDigest(digest), err)
	}
	return file, nil
}

// verifyFile hashes a file, unless this process has done so since its last change.
func (s *Store) verifyFile(ctx context.Context, file *os.File, path, digest string) error {
	present, err := readFingerprint(path)
	if err != nil {
		return err
	}
	if s.isVerified(digest, present) {
		return nil
	}

	sum := sha256.New()
	if _, err := io.Copy(sum, contextReader{ctx, file}); err != nil {
		return err
	}
	if got := hex.EncodeToString(sum.Sum(nil)); got != digest {
		_ = os.Remove(path) // a file that stays fails the next check too
		return fmt.Errorf("%w: its bytes have the digest %s; it was removed and must be fetched again", ErrCorrupt, got)
	}

	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	s.markVerified(digest, present)
	return nil
}

// ChangeAccess verifies an artifact, and calls change with its file. change may set the owner and the mode. That gives
// the file a new change time, for which its next use would otherwise hash it again.
func (s *Store) ChangeAccess(ctx context.Context, digest string, change func(path string) error) error {
	path, err := s.Path(ctx, digest)
	if err != nil {
		return err
	}
	unlock := s.lockDigest(digest)
	defer unlock()

	before, err := readFingerprint(path)
	if err != nil {
		return err
	}
	if err := change(path); err != nil {
		return err
	}
	after, err := readFingerprint(path)
	if err != nil {
		return err
	}

	// Only the change time may differ. A write also sets the time of modification.
	expected := before
	expected.ctime = after.ctime
	if s.isVerified(digest, before) && after == expected {
		s.markVerified(digest, after)
	}
	return nil
}

func (s *Store) isVerified(digest string, p fingerprint) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.verified[digest] == p
}

func (s *Store) markVerified(digest string, p fingerprint) {
	s.mu.Lock()
	s.verified[digest] = p
	s.mu.Unlock()
}

// List returns the artifacts in the order of their digests.
func (s *Store) List() ([]Info, error) {
	var all []Info
	err := filepath.WalkDir(filepath.Join(s.dir, "sha256"), func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if !entry.Type().IsRegular() || !ValidDigest(entry.Name()) {
			return nil
		}

		info, err := entry.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil // deleted meanwhile
		}
		if err != nil {
			return err
		}
		all = append(all, Info{Digest: entry.Name(), Size: uint64(info.Size())})
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list artifacts: %w", err)
	}
	return all, nil
}

// Delete removes an artifact if it exists, unless a Put of it has succeeded after a time. The caller of that Put relies on
// the file. Open files stay readable.
func (s *Store) Delete(digest string, unlessPutAfter time.Time) error {
	path, err := s.pathOf(digest)
	if err != nil {
		return err
	}

	s.putMu.Lock()
	defer s.putMu.Unlock()
	if s.putAt[digest].After(unlessPutAfter) {
		return nil
	}
	delete(s.putAt, digest)
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("delete artifact %s: %w", shortDigest(digest), err)
	}
	return nil
}

// lockDigest takes the lock of one digest, and returns the function that releases it.
func (s *Store) lockDigest(digest string) (unlock func()) {
	s.mu.Lock()
	lock := s.busy[digest]
	if lock == nil {
		lock = new(sync.Mutex)
		s.busy[digest] = lock
	}
	s.mu.Unlock()

	lock.Lock()
	return lock.Unlock
}

func readFingerprint(path string) (fingerprint, error) {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); err != nil {
		return fingerprint{}, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return fingerprint{}, fmt.Errorf("%s is not a regular file", path)
	}
	return fingerprint{ino: st.Ino, size: st.Size, ctime: st.Ctim, mtime: st.Mtim}, nil
}

func shortDigest(digest string) string { return digest[:min(12, len(digest))] }
