package storage

import (
	"compress/flate"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/lima-vm/go-qcow2reader/image"
	"github.com/lima-vm/go-qcow2reader/image/qcow2"

	"github.com/blixard/blixard/vmm/confine"
	"github.com/blixard/blixard/vmm/storage/diskimage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// errBackingFile can't happen: Recognise has refused the image.
var errBackingFile = errors.New("the image has a backing file")

// The request of both jobs is the size of the disk in a qcow2 image, and that image is their first file.
var (
	measureJob = confine.Job[int64, int64]{Name: "blixard-measure-disk", Errors: []error{diskimage.ErrRefused}, Work: measureImage}
	convertJob = confine.Job[int64, struct{}]{Name: "blixard-convert-disk", Errors: []error{diskimage.ErrRefused}, Work: copyImage}
)

func init() {
	qcow2.SetDecompressor(qcow2.CompressionTypeZlib, func(r io.Reader) (io.ReadCloser, error) {
		return inflater{flate.NewReader(r)}, nil
	})
	measureJob.ServeIfChild()
	convertJob.ServeIfChild()
}

// inflater fills each buffer, and never returns EOF together with data. The qcow2 library treats
// that as an error, and flate does it for clusters below 32 KiB.
type inflater struct{ io.ReadCloser }

func (i inflater) Read(b []byte) (int, error) {
	n, err := io.ReadFull(i.ReadCloser, b)
	if n > 0 {
		err = nil
	}
	return n, err
}

// unpackImage reports whether from is a qcow2 image, and if so converts it into the empty raw file
// to. Formats other than raw and qcow2 are an error. checkSpace is first called with the most bytes that will be written.
func unpackImage(ctx context.Context, from, to *os.File, size int64, checkSpace func(int64) error) (isImage bool, _ error) {
	virtualSize, err := recogniseImage(from)
	if err != nil {
		return false, err
	}
	if virtualSize == 0 {
		return false, nil // a raw image
	}

	imageBytes := int64(virtualSize)
	if size < imageBytes {
		return true, fmt.Errorf("%w: the image holds a disk of %d MiB, and the size is %d MiB",
			diskimage.ErrRefused, ceilMiB(imageBytes), size>>20)
	}
	return true, unpackQcow2(ctx, from, to, imageBytes, checkSpace)
}

// recogniseImage returns the result of diskimage.Recognise for a file.
func recogniseImage(file *os.File) (virtualSize uint64, _ error) {
	head := make([]byte, diskimage.Head)
	length, err := file.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) { // the file may be shorter than the head
		return 0, err
	}
	return diskimage.Recognise(head[:length])
}

// unpackQcow2 converts an untrusted qcow2 image, whose disk has size bytes.
func unpackQcow2(ctx context.Context, from, to *os.File, size int64, checkSpace func(int64) error) error {
	total, err := measureJob.Run(ctx, size, confine.NoInput, from)
	if err != nil {
		return err
	}
	if err := checkSpace(total); err != nil {
		return err
	}

	_, err = convertJob.Run(ctx, size, confine.NoInput, from, to)
	return err
}

// openQcow2 opens an image that recogniseImage has accepted. Only the file needs to be closed.
func openQcow2(file *os.File) (image.Image, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}

	// A SectionReader hides the path, so the library cannot open neighbouring files.
	img, err := qcow2.Open(io.NewSectionReader(file, 0, info.Size()), refuseBackingFile)
	if err != nil {
		return nil, unreadableImageError(err)
	}
	if err := img.Readable(); err != nil {
		return nil, unreadableImageError(err)
	}
	return img, nil
}

func refuseBackingFile(io.ReaderAt, image.Type) (image.Image, error) { return nil, errBackingFile }

func unreadableImageError(cause error) error {
	return fmt.Errorf("%w: read the qcow2 image: %w", diskimage.ErrRefused, cause)
}

// measureImage returns the number of bytes in the non-zero extents of an image.
func measureImage(size int64, _ io.Reader, files []*os.File) (total int64, err error) {
	err = forEachPiece(files[0], size, func(_ image.Image, _, length int64) error {
		total += length
		return nil
	})
	return total, err
}

// copyImage copies the non-zero extents of an image to the second file.
func copyImage(size int64, _ io.Reader, files []*os.File) (struct{}, error) {
	to := files[1]
	buf := make([]byte, pieceBytes)
	return struct{}{}, forEachPiece(files[0], size, func(img image.Image, at, length int64) error {
		piece := buf[:length]
		if _, err := io.ReadFull(io.NewSectionReader(img, at, length), piece); err != nil {
			return fmt.Errorf("%w: read the qcow2 image at %d: %w", diskimage.ErrRefused, at, err)
		}
		if hostfs.IsZero(piece) {
			return nil
		}
		_, err := to.WriteAt(piece, at)
		return err
	})
}

const pieceBytes = 1 << 20

// forEachPiece calls visit for the non-zero extents of an image, in pieces of at most pieceBytes.
func forEachPiece(file *os.File, size int64, visit func(img image.Image, at, length int64) error) error {
	img, err := openQcow2(file)
	if err != nil {
		return err
	}

	for start := int64(0); start < size; {
		extent, err := img.Extent(start, size-start)
		if err != nil {
			return fmt.Errorf("read the qcow2 image: %w", err)
		}
		if extent.Length <= 0 {
			return fmt.Errorf("%w: the qcow2 image ends at %d of %d bytes", diskimage.ErrRefused, start, size)
		}
		end := start + extent.Length

		if !extent.Zero {
			for at := start; at < end; at += pieceBytes {
				if err := visit(img, at, min(pieceBytes, end-at)); err != nil {
					return err
				}
			}
		}
		start = end
	}
	return nil
}
