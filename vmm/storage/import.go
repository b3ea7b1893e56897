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

	"github.com/blixard/blixard/vmm/storage/diskimage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// errBackingFile can't happen: Recognise has refused the image.
var errBackingFile = errors.New("the image has a backing file")

func init() {
	qcow2.SetDecompressor(qcow2.CompressionTypeZlib, func(r io.Reader) (io.ReadCloser, error) {
		return inflater{flate.NewReader(r)}, nil
	})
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
	img, err := openQcow2(from)
	if err != nil {
		return err
	}
	return copyImage(ctx, img, to, size, checkSpace)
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

// recoverImagePanic is deferred around calls of the library, which an untrusted image may make panic.
func recoverImagePanic(err *error) {
	if cause := recover(); cause != nil {
		*err = unreadableImageError(fmt.Errorf("%v", cause))
	}
}

func refuseBackingFile(io.ReaderAt, image.Type) (image.Image, error) { return nil, errBackingFile }

func unreadableImageError(cause error) error {
	return fmt.Errorf("%w: read the qcow2 image: %w", diskimage.ErrRefused, cause)
}

// copyImage copies the non-zero extents of an image.
func copyImage(ctx context.Context, img image.Image, to *os.File, size int64, checkSpace func(int64) error) (err error) {
	defer recoverImagePanic(&err)

	// The first pass only counts the bytes.
	var total int64
	err = forEachPiece(ctx, img, size, func(_, length int64) error {
		total += length
		return nil
	})
	if err != nil {
		return err
	}
	if err := checkSpace(total); err != nil {
		return err
	}

	buf := make([]byte, pieceBytes)
	return forEachPiece(ctx, img, size, func(at, length int64) error {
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
func forEachPiece(ctx context.Context, img image.Image, size int64, visit func(at, length int64) error) error {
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
			for at := start; at < end && ctx.Err() == nil; at += pieceBytes {
				if err := visit(at, min(pieceBytes, end-at)); err != nil {
					return err
				}
			}
		}

		if err := ctx.Err(); err != nil {
			return err
		}
		start = end
	}
	return nil
}
