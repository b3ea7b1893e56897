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
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A snapshot is transferred file by file, in the format of stream.go. The manifest comes first,
// followed by its files in order. So the receiver can check compatibility and free space before the
// data arrives.

const maxManifestSize = 1 << 20

// Send sends a snapshot of this host.
func (s *Snapshots) Send(ctx context.Context, uid string, send func(*logv1.VolumeData) error) error {
	if err := CheckUID(uid); err != nil {
		return err
	}
	dir := s.Dir(uid)
	m, _, err := ReadManifest(dir)
	if err != nil {
		return err
	}
	// Otherwise the damage would show only when the backup is needed.
	if err := m.Verify(ctx, dir); err != nil {
		return fmt.Errorf("%w: %w", ErrTransfer, err)
	}
	for _, saved := range append([]SavedFile{{Name: ManifestName}}, m.Files...) {
		if !filepath.IsLocal(saved.Name) {
			return fmt.Errorf("%s has a path outside of the snapshot: %.80q", ManifestName, saved.Name)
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
		return fmt.Errorf("%w: %w", ErrTransfer, err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	sum, err := sendFile(ctx, f, &logv1.VolumeHeader{
		Format: logv1.VolumeFormat_VOLUME_FORMAT_RAW, Name: name, Bytes: uint64(st.Size()), SizeMib: uint64(st.Size()+1<<20-1) >> 20,
	}, send)
	if err != nil {
		return err
	}
	return send(sum.endMessage())
}

// Receive atomically creates a snapshot from the messages that next returns. accept can reject the
// snapshot by its manifest, before the data arrives.
func (s *Snapshots) Receive(
	ctx context.Context, uid string, accept func(*Manifest) error, next func() (*logv1.VolumeData, error),
) (*logv1.SnapshotImage, error) {
	if err := CheckUID(uid); err != nil {
		return nil, err
	}
	s.mu.Lock()
	_, inProgress := s.inProgress[uid]
	s.mu.Unlock()
	if inProgress || hostfs.Exists(filepath.Join(s.Dir(uid), ManifestName)) {
		return nil, fmt.Errorf("%w: the snapshot exists already, or is being uploaded", ErrTransfer)
	}
	return s.Create(ctx, uid, func(ctx context.Context, dir string) error {
		return receiveSnapshot(ctx, dir, accept, func() (*logv1.VolumeData, error) {
			if ctx.Err() != nil {
				return nil, vmm.ErrSuperseded
			}
			return next()
		})
	})
}

// receiveSnapshot writes an incoming snapshot to dir, and verifies it.
func receiveSnapshot(ctx context.Context, dir string, accept func(*Manifest) error, next func() (*logv1.VolumeData, error)) error {
	if err := receiveFile(dir, ManifestName, -1, next); err != nil {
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
			return fmt.Errorf("%w: %s has an invalid path or size: %.80q, %d bytes", ErrTransfer, ManifestName, f.Name, f.Size)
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
		return fmt.Errorf("%w: the data have more files than the manifest (%v)", ErrTransfer, err)
	}
	return m.Verify(ctx, dir)
}

// receiveFile writes the next file of the stream, which must have the given name and size. Size -1
// accepts up to maxManifestSize.
func receiveFile(dir, name string, size int64, next func() (*logv1.VolumeData, error)) error {
	first, err := next()
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("%w: the data end before %s", ErrTransfer, name)
	}
	if err != nil {
		return err
	}
	header := first.GetHeader()
	switch {
	case header == nil || header.Name != name:
		return fmt.Errorf("%w: expected %s next", ErrTransfer, name)
	case size >= 0 && header.Bytes != uint64(size), size < 0 && header.Bytes > maxManifestSize:
		return fmt.Errorf("%w: %s has an unexpected size of %d bytes", ErrTransfer, name, header.Bytes)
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
