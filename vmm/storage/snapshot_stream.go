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

// Send sends a snapshot of this host.
func (s *Snapshots) Send(ctx context.Context, uid string, send func(*logv1.VolumeData) error) error {
	if err := CheckUID(uid); err != nil {
		return err
	}

	dir := s.Dir(uid)
	manifest, _, err := ReadManifest(dir)
	if err != nil {
		return err
	}

	// Otherwise the damage would show only when the backup is needed.
	if err := manifest.Verify(ctx, dir); err != nil {
		return fmt.Errorf("%w: %w", ErrTransfer, err)
	}

	files := append([]SavedFile{{Name: ManifestName}}, manifest.Files...)
	for _, saved := range files {
		if !filepath.IsLocal(saved.Name) {
			return fmt.Errorf("%s has a path outside of the snapshot: %.80q", ManifestName, saved.Name)
		}
		if err := sendNamed(ctx, dir, saved.Name, send); err != nil {
			return err
		}
	}
	return nil
}

// sendNamed sends the file with a name relative to dir.
func sendNamed(ctx context.Context, dir, name string, send sendFunc) error {
	file, err := os.OpenFile(filepath.Join(dir, name), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrTransfer, err)
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return err
	}
	header := rawHeader(info.Size())
	header.Name = name

	sum, err := sendFile(ctx, file, header, send)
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
		nextUnlessDropped := func() (*logv1.VolumeData, error) {
			if ctx.Err() != nil {
				return nil, vmm.ErrSuperseded
			}
			return next()
		}
		return receiveSnapshot(ctx, dir, accept, nextUnlessDropped)
	})
}

// receiveSnapshot writes an incoming snapshot to dir, and verifies it.
func receiveSnapshot(ctx context.Context, dir string, accept func(*Manifest) error, next nextFunc) error {
	if err := receiveFile(dir, ManifestName, unknownSize, next); err != nil {
		return err
	}
	manifest, _, err := ReadManifest(dir)
	if err != nil {
		return err
	}

	if err := accept(manifest); err != nil {
		return err
	}
	if err := checkIncomingFiles(dir, manifest.Files); err != nil {
		return err
	}

	for _, file := range manifest.Files {
		if err := receiveFile(dir, file.Name, file.Size, next); err != nil {
			return err
		}
	}

	_, err = next()
	if err == nil {
		return fmt.Errorf("%w: the data have more files than the manifest", ErrTransfer)
	}
	if !errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: read the end of the data: %v", ErrTransfer, err)
	}

	return manifest.Verify(ctx, dir)
}

// checkIncomingFiles returns an error unless the files of an untrusted manifest stay below dir, and fit its disk.
func checkIncomingFiles(dir string, files []SavedFile) error {
	total := int64(0)
	for _, file := range files {
		isSizeValid := file.Size >= 0 && file.Size <= maxFileBytes
		if !isSizeValid || !filepath.IsLocal(file.Name) {
			return fmt.Errorf("%w: %s has an invalid path or size: %.80q, %d bytes", ErrTransfer, ManifestName, file.Name, file.Size)
		}
		total += file.Size
	}
	return CheckFreeSpace(dir, total)
}

// unknownSize makes receiveFile accept up to maxManifestSize bytes.
const unknownSize = -1

// receiveFile writes the next file of the stream, which must have the given name and size.
func receiveFile(dir, name string, size int64, next nextFunc) error {
	first, err := next()
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: the data end before %s", ErrTransfer, name)
	}
	if err != nil {
		return err
	}

	header := first.GetHeader()
	if header == nil || header.Name != name {
		return fmt.Errorf("%w: expected %s next", ErrTransfer, name)
	}
	isSizeExpected := header.Bytes == uint64(size)
	if size == unknownSize {
		isSizeExpected = header.Bytes <= maxManifestSize
	}
	if !isSizeExpected {
		return fmt.Errorf("%w: %s has an unexpected size of %d bytes", ErrTransfer, name, header.Bytes)
	}

	path := filepath.Join(dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	err = receiveChunks(file, header.Bytes, header.Bytes, next)
	return errors.Join(err, file.Close())
}
