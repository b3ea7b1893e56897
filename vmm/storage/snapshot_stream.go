package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A snapshot is transferred file by file, in the format of volume_data.go. The manifest comes first,
// followed by its files in order. So the receiver can check compatibility and free space before the
// data arrives.

const maxManifestSize = 1 << 20

// ReadSnapshot sends a snapshot of this host.
func (s *Snapshots) ReadSnapshot(ctx context.Context, uid string, send func(*logv1.VolumeData) error) error {
	if err := CheckUID(uid); err != nil {
		return err
	}
	dir := s.dirOf(uid)
	m, _, err := ReadManifest(dir)
	if err != nil {
		return err
	}
	for _, saved := range append([]SavedFile{{Name: ManifestFile}}, m.Files...) {
		if !filepath.IsLocal(saved.Name) {
			return fmt.Errorf("%s has a path outside of the snapshot: %.80q", ManifestFile, saved.Name)
		}
		if err := sendNamed(ctx, dir, saved.Name, send); err != nil {
			return err
		}
	}
	return nil
}

func sendNamed(ctx context.Context, dir, name string, send func(*logv1.VolumeData) error) error {
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrDisk, err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	sum, err := SendFile(ctx, f, &logv1.VolumeHeader{
		Format: logv1.VolumeFormat_VOLUME_FORMAT_RAW, Name: name, Bytes: uint64(st.Size()), SizeMib: uint64(st.Size()+1<<20-1) >> 20,
	}, send)
	if err != nil {
		return err
	}
	return send(sum.EndMessage())
}

// WriteSnapshot atomically creates a snapshot from the messages that next returns.
func (s *Snapshots) WriteSnapshot(ctx context.Context, uid string, accept func(*Manifest) error, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error) {
	if err := CheckUID(uid); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	dir, tmp := s.dirOf(uid), s.dirOf(uid)+NewSuffix
	if err := s.registerUpload(uid, cancel); err != nil {
		return nil, err
	}
	defer s.EndSnapshot(uid)
	defer os.RemoveAll(tmp)
	if err := errors.Join(os.RemoveAll(tmp), os.MkdirAll(tmp, 0o700)); err != nil {
		return nil, err
	}
	err := receiveSnapshot(ctx, tmp, accept, func() (*logv1.VolumeData, error) {
		if ctx.Err() != nil {
			return nil, ErrSuperseded
		}
		return next()
	})
	if err == nil {
		err = SyncTree(tmp)
	}
	if err == nil {
		err = s.CommitSnapshot(tmp, dir, uid)
	}
	if err != nil {
		return nil, WrapDiskFull(err, ErrSnapshotFull)
	}
	_, image, err := ReadManifest(dir)
	return image, err
}

// registerUpload records an incoming snapshot, unless it exists or is already in progress.
func (s *Snapshots) registerUpload(uid string, cancel context.CancelFunc) error {
	s.mu.Lock()
	_, comes := s.inProgress[uid]
	s.mu.Unlock()
	if _, err := os.Lstat(filepath.Join(s.dirOf(uid), ManifestFile)); comes || err == nil {
		return fmt.Errorf("%w: the snapshot exists already, or is being uploaded", ErrDisk)
	}
	return s.RegisterSnapshot(uid, cancel)
}

// receiveSnapshot writes an incoming snapshot to dir, and verifies it.
func receiveSnapshot(ctx context.Context, dir string, accept func(*Manifest) error, next func() (*logv1.VolumeData, error)) error {
	if err := receiveFile(dir, ManifestFile, -1, next); err != nil {
		return err
	}
	m, _, err := ReadManifest(dir)
	if err != nil {
		return err
	}
	if err := accept(m); err != nil {
		return err
	}
	need := int64(0)
	for _, f := range m.Files {
		if f.Size < 0 || f.Size > 1<<47 || !filepath.IsLocal(f.Name) {
			return fmt.Errorf("%w: %s has an invalid path or size: %.80q, %d bytes", ErrDisk, ManifestFile, f.Name, f.Size)
		}
		need += f.Size
	}
	if err := CheckFreeSpace(dir, need); err != nil {
		return err
	}
	for _, f := range m.Files {
		if err := receiveFile(dir, f.Name, f.Size, next); err != nil {
			return err
		}
	}
	if _, err := next(); !errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: the data have more files than the manifest (%v)", ErrDisk, err)
	}
	return VerifyChecksums(ctx, dir, m)
}

// receiveFile writes the next file of the stream, which must have the given name and size. Size -1
// accepts up to maxManifestSize.
func receiveFile(dir, name string, size int64, next func() (*logv1.VolumeData, error)) error {
	first, err := next()
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("%w: the data end before %s", ErrDisk, name)
	}
	if err != nil {
		return err
	}
	header := first.GetHeader()
	switch {
	case header == nil || header.Name != name:
		return fmt.Errorf("%w: expected %s next", ErrDisk, name)
	case size >= 0 && header.Bytes != uint64(size), size < 0 && header.Bytes > maxManifestSize:
		return fmt.Errorf("%w: %s has an unexpected size of %d bytes", ErrDisk, name, header.Bytes)
	}
	path := filepath.Join(dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(receiveChunks(f, header.Bytes, header.Bytes, next), f.Close())
}
