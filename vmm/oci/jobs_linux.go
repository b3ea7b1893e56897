package oci

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http/httputil"
	"os"

	"github.com/blixard/blixard/vmm/confine"
)

var (
	importJob = confine.Job[importRequest, []archivedImage]{
		Name:   "blixard-read-archive",
		Errors: []error{ErrInvalid, ErrLimit},
		Work:   unpackArchive,
	}
	convertJob = confine.Job[convertRequest, struct{}]{
		Name:   "blixard-convert-image",
		Errors: []error{ErrInvalid, ErrLimit},
		Work:   convertLayers,
	}
)

func init() {
	importJob.ServeIfChild()
	convertJob.ServeIfChild()
}

type importRequest struct {
	MaxBytes int64
}

// archivedImage is an image with the positions of its layers in the uncompressed archive.
type archivedImage struct {
	Image  Image
	Layers []archivedLayer
}

type archivedLayer struct {
	DiffID       string
	Offset, Size int64
}

// Import returns the images in an archive of 'docker save', or in one with an OCI image layout: at least one, in the
// order of the archive. The archive is decompressed into the empty file scratch, which must stay open while they are used.
func Import(ctx context.Context, r io.Reader, scratch *os.File, limits Limits) ([]*Image, error) {
	feed := func(w io.Writer) error {
		_, err := io.Copy(w, r)
		return err
	}
	found, err := importJob.Run(ctx, importRequest{MaxBytes: limits.Bytes}, feed, scratch)
	if err != nil {
		return nil, err
	}
	if err := checkImageCount(len(found)); err != nil { // the job is not trusted
		return nil, err
	}

	var images []*Image
	for _, archived := range found {
		image := &archived.Image
		for _, l := range archived.Layers {
			image.layers = append(image.layers, layerIn(scratch, section{l.Offset, l.Size}, l.DiffID))
		}
		images = append(images, image)
	}
	return images, nil
}

// unpackArchive is the work of importJob.
func unpackArchive(request importRequest, input io.Reader, files []*os.File) (found []archivedImage, _ error) {
	plain, err := Decompress(input)
	if err != nil {
		return nil, err
	}
	defer plain.Close()

	scratch := files[0]
	size, err := io.Copy(scratch, io.LimitReader(plain, request.MaxBytes+1))
	if err != nil {
		return nil, err
	}
	if size > request.MaxBytes {
		return nil, fmt.Errorf("%w: the archive unpacks to more than %d MiB", ErrLimit, request.MaxBytes>>20)
	}

	images, err := readArchive(scratch, scratch)
	if err != nil {
		return nil, err
	}
	for _, image := range images {
		archived := archivedImage{Image: *image}
		for _, l := range image.layers {
			archived.Layers = append(archived.Layers, archivedLayer{DiffID: l.diffID, Offset: l.stored.offset, Size: l.stored.size})
		}
		found = append(found, archived)
	}
	return found, nil
}

// convertRequest describes the input of convertJob: the layers as they are stored, each in the chunked encoding of
// HTTP, which marks its end.
type convertRequest struct {
	ID      string
	DiffIDs []string
	Limits  Limits
}

// Write writes the files of the image as an EROFS file system, whose bytes depend only on the image.
// After an error, f is incomplete.
func (i *Image) Write(ctx context.Context, f *os.File, limits Limits) error {
	// An image can name one layer many times, and a layer can be large although it unpacks to nothing.
	if i.Size > limits.Bytes {
		return fmt.Errorf("%w: its layers have more than %d MiB", ErrLimit, limits.Bytes>>20)
	}

	request := convertRequest{ID: i.ID, Limits: limits}
	for _, l := range i.layers {
		request.DiffIDs = append(request.DiffIDs, l.diffID)
	}

	feed := func(w io.Writer) error {
		for n, l := range i.layers {
			if err := sendLayer(ctx, w, l); err != nil {
				return fmt.Errorf("layer %d of %d: %w", n+1, len(i.layers), err)
			}
		}
		return nil
	}
	_, err := convertJob.Run(ctx, request, feed, f)
	return err
}

func sendLayer(ctx context.Context, w io.Writer, l layer) error {
	stored, err := l.open(ctx)
	if err != nil {
		return err
	}
	defer stored.Close()

	chunks := httputil.NewChunkedWriter(w)
	if _, err := io.Copy(chunks, stored); err != nil {
		return err
	}
	return chunks.Close()
}

// convertLayers is the work of convertJob.
func convertLayers(request convertRequest, input io.Reader, files []*os.File) (struct{}, error) {
	// The readers of all layers share this buffer, and each layer is read to its end.
	buffered := bufio.NewReader(input)
	openNext := func(context.Context) (io.ReadCloser, error) {
		return io.NopCloser(httputil.NewChunkedReader(buffered)), nil
	}

	image := Image{ID: request.ID}
	for _, diffID := range request.DiffIDs {
		image.layers = append(image.layers, layer{diffID: diffID, open: openNext})
	}
	return struct{}{}, image.convert(context.Background(), files[0], request.Limits)
}
