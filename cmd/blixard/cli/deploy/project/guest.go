package project

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"io/fs"
	"path"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/guest/archive"
)

// A guestReader returns the archive of a path in a guest. If the path can't be reached, reading fails with
// fs.ErrNotExist or syscall.ENOTDIR.
type guestReader func(inGuest string) io.ReadCloser

func readerOf(cli *cmdclient.Client, vm string) guestReader {
	return func(inGuest string) io.ReadCloser {
		return archive.Pipe(func(w io.Writer) error {
			ctx, cancel := context.WithTimeout(cli.CommandContext(), time.Minute)
			defer cancel()

			stream, err := cli.API.Guest.CopyFromVM(ctx, &blixardv1.CopyFromVMRequest{Name: vm, Path: inGuest})
			if err != nil {
				return withErrno(err, inGuest)
			}
			defer stream.Close()
			for stream.Receive() {
				if _, err := w.Write(stream.Msg().GetData()); err != nil {
					return err
				}
			}
			return withErrno(stream.Err(), inGuest)
		})
	}
}

// withErrno restores the error of a path itself, of which the agent passes on only the text. A file that vanishes below
// the path does not count.
func withErrno(err error, inGuest string) error {
	if connect.CodeOf(err) != connect.CodeFailedPrecondition || strings.Contains(err.Error(), inGuest+"/") {
		return err
	}
	for _, errno := range []syscall.Errno{syscall.ENOENT, syscall.ENOTDIR} {
		if strings.Contains(err.Error(), errno.Error()) {
			return errno
		}
	}
	return err
}

// exists reports whether the guest has anything at a path.
func (read guestReader) exists(inGuest string) (bool, error) {
	in := read(inGuest)
	defer in.Close()

	_, err := tar.NewReader(in).Next()
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return true, err
}

// guestVersion is what a guest has in place of one entry of a baseline.
type guestVersion struct {
	files  contents
	isLink map[string]bool
	exists bool

	// isOwn means that the guest has a file which is neither local nor recorded. files is then incomplete.
	isOwn bool
	// isBlocked means that the path has no file and can't get one, for example because it is a directory.
	isBlocked bool
	// hasLargeFile means that the heads don't cover all bytes.
	hasLargeFile bool
}

// maxGuestBytes limits the memory for the files of a guest, which can send any amount.
const maxGuestBytes = 256 << 20

var errTooManyFiles = errors.New("the guest has too many files")

// readGuest reads an entry from a guest, but only as long as it may be the local or the recorded version.
func (d *copiedDirectory) readGuest(read guestReader, inGuest, name string) (guestVersion, error) {
	in := read(inGuest)
	defer in.Close()

	inVolume := func(entry string) string {
		_, below, _ := strings.Cut(entry, "/")
		return path.Join(name, below)
	}
	isFolded := d.baseline.folds(name)

	guestSide := guestVersion{files: contents{}, isLink: map[string]bool{}}
	entries := tar.NewReader(in)
	for usedBytes := 0; usedBytes < maxGuestBytes; {
		header, err := entries.Next()
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, fs.ErrNotExist) && !guestSide.exists:
			return guestSide, nil
		case errors.Is(err, syscall.ENOTDIR) && !guestSide.exists:
			return guestVersion{isBlocked: true}, nil
		case err != nil:
			return guestVersion{}, err
		}
		guestSide.exists = true

		const bytesPerFile = 200 // an estimate, without the name
		usedBytes += bytesPerFile + len(header.Name)

		// The record of a folded directory has no single files, so any of them may be part of it.
		file := inVolume(header.Name)
		mayMatch := func(head string) bool {
			isInRecordedDirectory := file != name && d.baseline.Files.has(name)
			return isInRecordedDirectory || head == d.local[file].head || head == d.baseline.Files[file].head
		}

		switch {
		case header.Typeflag == tar.TypeReg:
			guestSide.hasLargeFile = guestSide.hasLargeFile || header.Size > headBytes
			guestSide.files[file], err = hashContent(entries, header.FileInfo(), mayMatch)
			if err != nil {
				return guestVersion{}, err
			}
		case header.Typeflag == tar.TypeSymlink:
			guestSide.files[file] = hashLink(header.Linkname)
			guestSide.isLink[file] = true
		case header.Typeflag == tar.TypeLink:
			guestSide.files[file] = guestSide.files[inVolume(header.Linkname)]
			guestSide.isLink[file] = guestSide.isLink[inVolume(header.Linkname)]
		case file != name, header.Typeflag == tar.TypeDir && isFolded:
			continue
		default:
			return guestVersion{exists: true, isBlocked: true}, nil
		}

		if !mayMatch(guestSide.files[file].head) {
			guestSide.isOwn = true
			return guestSide, nil
		}
	}
	return guestVersion{}, errTooManyFiles
}

// equals reports whether the guest has exactly the files with a fingerprint, for an entry at a depth.
func (guestSide guestVersion) equals(wanted fingerprint, name string, depth int) bool {
	if guestSide.isOwn {
		return false
	}

	found := guestSide.files.fold(depth)[name]
	if wanted.rest == unknownRest {
		return found.head == wanted.head && !guestSide.hasLargeFile
	}
	return found == wanted
}
