package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/hostapi"
)

// Images has the images of this server.
type Images interface {
	// Has reports whether the server has an image, and returns its size in bytes.
	Has(digest string) (size uint64, ok bool)
	// Open returns the verified file of an image.
	Open(ctx context.Context, digest string) (io.ReadSeekCloser, error)
}

// ImagesIn returns the Images of a store.
func ImagesIn(store hostapi.Artifacts) Images { return storedImages{store} }

type storedImages struct{ hostapi.Artifacts }

func (s storedImages) Open(ctx context.Context, digest string) (io.ReadSeekCloser, error) {
	return s.Artifacts.Open(ctx, digest)
}

var errLostImage = errors.New("no node provides the image")

// addImages stores the images with these digests, unless a backup has them. With repair, restic gets each image, and
// stores the parts that the repository has lost.
func (d *draft) addImages(ctx context.Context, digests []string, repair bool) error {
	slices.Sort(digests)
	for _, digest := range slices.Compact(digests) {
		err := d.addImage(ctx, digest, repair)

		// An image can be uploaded again, so its loss must not cost the backup of data that can't.
		if errors.Is(err, errLostImage) {
			d.gap = err
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (d *draft) addImage(ctx context.Context, digest string, repair bool) error {
	image := d.view.Artifact(digest)
	if image == nil {
		return fmt.Errorf("%w %.12s", errLostImage, digest)
	}

	if repair || !d.listing.MayReuseImage(digest) {
		file, err := d.openImage(ctx, image)
		if err != nil {
			return fmt.Errorf("%w %.12s: %w", errLostImage, digest, err)
		}
		defer file.Close()

		addedBytes, err := d.Repository.WriteImage(ctx, digest, file)
		if err != nil {
			return err
		}
		d.summary.AddedBytes += addedBytes
	}

	d.summary.Images = append(d.summary.Images, digest)
	d.manifest.Images = append(d.manifest.Images, image)
	return nil
}

// openImage returns the verified file. Each server keeps all images, but a new one may not have arrived yet.
func (d *draft) openImage(ctx context.Context, image *logv1.ArtifactRecord) (io.ReadSeekCloser, error) {
	if _, isLocal := d.Images.Has(image.Digest); !isLocal {
		if err := d.Hosts.Retrieve(ctx, d.view, image, image.Nodes...); err != nil {
			return nil, err
		}
	}
	return d.Images.Open(ctx, image.Digest)
}
