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
// to. Formats other than raw and qcow2 are an error.
func unpackImage(ctx context.Context, from, to *os.File, size int64) (bool, error) {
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
		return true, fmt.Errorf("%w: the image holds a disk of %d MiB, and size_mib is %d", diskimage.ErrRefused, (virtualSize+1<<20-1)>>20, size>>20)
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
	return true, copyImage(ctx, img, to, int64(virtualSize))
}

// copyImage copies the non-zero extents of an image.
func copyImage(ctx context.Context, img image.Image, to *os.File, size int64) (err error) {
	defer func() {
		if p := recover(); p != nil { // an untrusted image may make the library panic
			err = fmt.Errorf("%w: read the qcow2 image: %v", diskimage.ErrRefused, p)
		}
	}()
	buf := make([]byte, 1<<20)
	for at := int64(0); at < size; {
		if err := ctx.Err(); err != nil {
			return err
		}
		e, err := img.Extent(at, size-at)
		if err != nil {
			return fmt.Errorf("read the qcow2 image: %w", err)
		}
		if e.Length <= 0 {
			return fmt.Errorf("%w: the qcow2 image ends at %d of %d bytes", diskimage.ErrRefused, at, size)
		}
		if e.Zero {
			at += e.Length
			continue
		}
		piece := buf[:min(int64(len(buf)), e.Length)]
		if _, err := io.ReadFull(io.NewSectionReader(img, at, int64(len(piece))), piece); err != nil {
			return fmt.Errorf("%w: read the qcow2 image at %d: %w", diskimage.ErrRefused, at, err)
		}
		if !hostfs.IsZero(piece) {
			if _, err := to.WriteAt(piece, at); err != nil {
				return err
			}
		}
		at += int64(len(piece))
	}
	return nil
}
