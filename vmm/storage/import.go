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
	qcow2.SetDecompressor(qcow2.CompressionTypeZlib, func(r io.Reader) (io.ReadCloser, error) { return inflater{flate.NewReader(r)}, nil })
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
func unpackImage(ctx context.Context, from, to *os.File, size int64, checkSpace func(int64) error) (bool, error) {
	head := make([]byte, diskimage.Head)
	n, err := from.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	virtualSize, err := diskimage.Recognise(head[:n])
	if err != nil || virtualSize == 0 {
		return false, err
	}
	if size < int64(virtualSize) {
		return true, fmt.Errorf("%w: the image holds a disk of %d MiB, and the size is %d MiB", diskimage.ErrRefused, (virtualSize+1<<20-1)>>20, size>>20)
	}
	st, err := from.Stat()
	if err != nil {
		return true, err
	}
	// A SectionReader hides the path, so the library cannot open neighbouring files.
	img, err := qcow2.Open(io.NewSectionReader(from, 0, st.Size()), func(io.ReaderAt, image.Type) (image.Image, error) { return nil, errBackingFile })
	if err == nil {
		defer img.Close()
		err = img.Readable()
	}
	if err != nil {
		return true, fmt.Errorf("%w: read the qcow2 image: %w", diskimage.ErrRefused, err)
	}
	return true, copyImage(ctx, img, to, int64(virtualSize), checkSpace)
}

// copyImage copies the non-zero extents of an image.
func copyImage(ctx context.Context, img image.Image, to *os.File, size int64, checkSpace func(int64) error) (err error) {
	defer func() {
		if p := recover(); p != nil { // an untrusted image may make the library panic
			err = fmt.Errorf("%w: read the qcow2 image: %v", diskimage.ErrRefused, p)
		}
	}()
	var total int64
	if err := forEachPiece(ctx, img, size, func(_, length int64) error { total += length; return nil }); err != nil {
		return err
	}
	if err := checkSpace(total); err != nil {
		return err
	}
	buf := make([]byte, pieceBytes)
	return forEachPiece(ctx, img, size, func(at, length int64) (err error) {
		piece := buf[:length]
		if _, err := io.ReadFull(io.NewSectionReader(img, at, length), piece); err != nil {
			return fmt.Errorf("%w: read the qcow2 image at %d: %w", diskimage.ErrRefused, at, err)
		}
		if !hostfs.IsZero(piece) {
			_, err = to.WriteAt(piece, at)
		}
		return err
	})
}

const pieceBytes = 1 << 20

// forEachPiece calls f for the non-zero extents of an image, in pieces of at most pieceBytes.
func forEachPiece(ctx context.Context, img image.Image, size int64, f func(at, length int64) error) error {
	for at := int64(0); at < size; {
		e, err := img.Extent(at, size-at)
		if err != nil {
			return fmt.Errorf("read the qcow2 image: %w", err)
		}
		if e.Length <= 0 {
			return fmt.Errorf("%w: the qcow2 image ends at %d of %d bytes", diskimage.ErrRefused, at, size)
		}
		end := at + e.Length
		for ; at < end && !e.Zero && ctx.Err() == nil; at += pieceBytes {
			if err := f(at, min(pieceBytes, end-at)); err != nil {
				return err
			}
		}
		if at = end; ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}
