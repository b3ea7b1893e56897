// Package populate copies data from a backup into the cluster: a volume or a Nix system to a host, or an image to this server.
//
// Each copy is atomic, and is verified before it counts. After a failure nothing has changed, so the caller can repeat it.
package populate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake/nixstore"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/repository"
)

// Hosts has the methods of hostapi.Client that receive data.
type Hosts interface {
	WriteDisk(ctx context.Context, host *logv1.Node, volumeUID string, next func() (*logv1.VolumeData, error)) (leftOut []string, _ error)
	WriteClosure(ctx context.Context, host *logv1.Node, storePath string, export io.Reader) error
}

// Artifacts has the methods of hostapi.Artifacts that receive an image.
type Artifacts interface {
	Has(digest string) (size uint64, ok bool)
	Put(ctx context.Context, r io.Reader, digest string, size uint64) error
}

// Populator copies from one repository, which it only reads.
type Populator struct {
	Store      backend.Store
	Hosts      Hosts
	Artifacts  Artifacts
	Repository *repository.Repository
}

// Volume populates the volume with a uid, and returns when the state shows its file. The volume must wait for an upload on
// its host, and must be at least as large as the saved one. progress is called regularly by another goroutine, with bytes of data.
// leftOut describes the devices of a directory, which no host creates.
func (f Populator) Volume(ctx context.Context, saved *logv1.SavedVolume, uid string, progress func(done, total uint64)) (leftOut []string, _ error) {
	view, err := f.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	host := view.Node(view.VolumeByUID(uid).GetNodeId())
	if host == nil {
		return nil, errors.New("the volume or its host was removed")
	}

	err = f.Read(ctx, saved, progress, func(reader *repository.VolumeReader) (err error) {
		leftOut, err = f.Hosts.WriteDisk(ctx, host, uid, reader.Next)
		return err
	})
	if err != nil {
		return nil, err
	}

	_, err = f.Store.AwaitVolume(ctx, uid)
	return leftOut, err
}

// Read calls use with the content of a saved volume or share. progress is as in Volume, or nil.
func (f Populator) Read(ctx context.Context, saved *logv1.SavedVolume, progress func(done, total uint64), use func(*repository.VolumeReader) error) error {
	reader := f.Repository.OpenVolume(ctx, saved)
	defer reader.Close()

	if progress != nil {
		stop := repeat(func() { progress(reader.Progress(), saved.DataBytes) })
		defer stop()
	}
	return use(reader)
}

// repeat calls report several times a second. No call is under way when stop returns.
func repeat(report func()) (stop func()) {
	const interval = 250 * time.Millisecond

	stopped := make(chan struct{})
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for {
			select {
			case <-stopped:
				return
			case <-time.After(interval):
				report()
			}
		}
	})
	return func() {
		close(stopped)
		reporter.Wait()
	}
}

// Image stores an image on this server, unless it is there. It does not announce the image to the cluster. progress is
// called while the repository is read.
func (f Populator) Image(ctx context.Context, listing *repository.Listing, image *logv1.ArtifactRecord, progress func(done, total uint64)) error {
	// The digest becomes the name of a file, and comes from the repository.
	if err := apierr.From(vmspec.ValidateDigest("digest", image.Digest)); err != nil {
		return err
	}
	if size, exists := f.Artifacts.Has(image.Digest); exists && size == image.Size {
		return nil
	}

	meter := &meter{total: image.Size, progress: progress}
	content, err := f.Repository.OpenImage(ctx, listing, image.Digest, image.Size, meter.reach)
	if err != nil {
		return fmt.Errorf("read the image %s: %w", image.Digest, err)
	}
	defer content.Close()

	if err := f.Artifacts.Put(ctx, io.TeeReader(content, meter), image.Digest, image.Size); err != nil {
		return fmt.Errorf("copy the image %s: %w", image.Digest, err)
	}
	return nil
}

// System writes a Nix system into the store of a host, unless it is there. The host then keeps it for a day. progress is
// called while the repository is read.
func (f Populator) System(ctx context.Context, saved *logv1.SavedSystem, host *logv1.Node, progress func(done, total uint64)) error {
	// An export without paths is enough for a host that has them all. A garbage collection may interrupt each later attempt.
	err := f.Hosts.WriteClosure(ctx, host, saved.StorePath, strings.NewReader(nixstore.EmptyExport))
	for attempt := 0; errors.Is(err, nixstore.ErrIncomplete) && attempt < nixstore.Attempts; attempt++ {
		err = f.writeSystem(ctx, saved, host, progress)
	}
	if err != nil {
		return fmt.Errorf("copy the system %.200s to %s: %w", saved.StorePath, host.Name, err)
	}
	return nil
}

func (f Populator) writeSystem(ctx context.Context, saved *logv1.SavedSystem, host *logv1.Node, progress func(done, total uint64)) error {
	meter := &meter{total: saved.Bytes, progress: progress}
	content, err := f.Repository.OpenSystem(ctx, saved, meter.reach)
	if err != nil {
		return err
	}
	defer content.Close()

	return f.Hosts.WriteClosure(ctx, host, saved.StorePath, io.TeeReader(content, meter))
}

// meter reports the progress of a file, which is first fetched and then copied, or else streamed. It reports the total only
// when all bytes were copied, and so were checked.
type meter struct {
	total, fetched, copied uint64
	progress               func(done, total uint64)
}

func (m *meter) reach(fetched uint64) {
	m.fetched = min(fetched, max(m.total, 1)-1)
	m.progress(m.fetched, m.total)
}

func (m *meter) Write(data []byte) (int, error) {
	m.copied += uint64(len(data))
	m.progress(max(m.fetched, m.copied), m.total)
	return len(data), nil
}
