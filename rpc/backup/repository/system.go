package repository

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"
	"slices"
	"sync/atomic"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
)

const (
	systemFile = "system.export"
	// maxSystemBytes keeps a host from filling the repository.
	maxSystemBytes = 64 << 30
)

// WriteSystem stores the closure that export writes, without a copy on this server. It returns the bytes that were new to
// the repository too.
//
// restic takes the end of its pipe for the end of the file, also after a crash. So a snapshot with systemTag proves nothing,
// and only a manifest that names it makes it a saved system.
func (r *Repository) WriteSystem(ctx context.Context, storePath string, export func(context.Context, io.Writer) error) (*logv1.SavedSystem, uint64, error) {
	content := &systemWriter{sum: sha256.New()}
	write := func(ctx context.Context, w io.Writer) error {
		content.to = w
		return export(ctx, content)
	}
	stored, err := r.parts.Restic.StoreStream(ctx, write, systemFile, systemTag, storePath)
	if err != nil {
		return nil, 0, err
	}

	saved := &logv1.SavedSystem{StorePath: storePath, Bytes: content.bytes, Sha256: content.sum.Sum(nil)}
	saved.Snapshot, err = r.parts.Restic.FullID(ctx, stored.ShortID)
	return saved, stored.AddedBytes, err
}

// systemWriter measures an export.
type systemWriter struct {
	to    io.Writer
	sum   hash.Hash
	bytes uint64
}

func (w *systemWriter) Write(data []byte) (int, error) {
	w.bytes += uint64(len(data))
	if w.bytes > maxSystemBytes {
		return 0, fmt.Errorf("the system has more than %d GiB", maxSystemBytes>>30)
	}
	w.sum.Write(data)
	return w.to.Write(data)
}

// System returns the newest content of a store path in the backups of a cluster, or nil.
func (l *Listing) System(clusterID, storePath string) *logv1.SavedSystem {
	for _, backup := range slices.Backward(l.Backups) {
		if backup.ClusterId != clusterID {
			continue
		}

		for _, system := range backup.Systems {
			if _, exists := l.data[system.Snapshot]; exists && system.StorePath == storePath {
				return system
			}
		}
	}
	return nil
}

// withheldBytes is the end of an export that a SystemReader returns only after the check. Nix registers each path as it
// arrives, and the runner is the last one. So a store gets no runner from an export that fails the check.
const withheldBytes = 64 << 10

// SystemReader returns a saved export. If the content does not match the manifest, Read fails before the end.
type SystemReader struct {
	io.Closer
	saved     *logv1.SavedSystem
	content   *bufio.Reader
	sum       hash.Hash
	readBytes atomic.Uint64
	isChecked bool
}

// OpenSystem fetches a system, and calls progress meanwhile with the bytes that have arrived. The caller must close the reader.
func (r *Repository) OpenSystem(ctx context.Context, saved *logv1.SavedSystem, progress func(uint64)) (*SystemReader, error) {
	file, err := r.openFile(ctx, saved.Snapshot, systemFile, saved.Bytes, progress)
	if err != nil {
		return nil, err
	}
	return &SystemReader{Closer: file, saved: saved, content: bufio.NewReaderSize(file, 2*withheldBytes), sum: sha256.New()}, nil
}

// Progress returns how many of SavedSystem.bytes were read. Any goroutine may call it.
func (r *SystemReader) Progress() uint64 { return r.readBytes.Load() }

func (r *SystemReader) Read(buf []byte) (int, error) {
	left := r.saved.Bytes - r.Progress()
	if left > withheldBytes {
		buf = buf[:min(uint64(len(buf)), left-withheldBytes)]
	} else if err := r.checkRest(int(left)); err != nil {
		return 0, err
	}
	if left == 0 {
		return 0, io.EOF
	}

	n, err := r.content.Read(buf)
	r.sum.Write(buf[:n])
	r.readBytes.Add(uint64(n))
	if err == io.EOF {
		return n, r.mismatch()
	}
	return n, err
}

// checkRest returns an error unless exactly left bytes remain, with which the content has its hash.
func (r *SystemReader) checkRest(left int) error {
	if r.isChecked {
		return nil
	}

	rest, err := r.content.Peek(left + 1)
	if err != nil && err != io.EOF {
		return err
	}
	r.sum.Write(rest)
	if len(rest) != left || !bytes.Equal(r.sum.Sum(nil), r.saved.Sha256) {
		return r.mismatch()
	}
	r.isChecked = true
	return nil
}

func (r *SystemReader) mismatch() error {
	return restic.Damagedf("the snapshot %.8s does not have the system that the backup lists", r.saved.Snapshot)
}
