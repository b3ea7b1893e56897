package transfer

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/klauspost/compress/zstd"

	"github.com/blixard/blixard/cmd/blixard/cli/docker/engine"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest/archive"
)

// Target stores the untrusted archive of a guest, whose top entry is ".". After an error, the target does not exist.
type Target func(ctx context.Context, files io.Reader) error

// OpenTarget returns the target for an argument: a directory, a file with the extension of a tar archive,
// docker:VOLUME, or - for standard output. An existing target is an error. What the target can't store is added to omissions.
func OpenTarget(ctx context.Context, t *output.Terminal, argument string, omissions *output.Omissions) (Target, error) {
	if name, ok := strings.CutPrefix(argument, engine.Prefix); ok {
		return dockerTarget(ctx, engine.Volume(name), omissions)
	}
	if argument == "-" {
		if output.IsTerminal(t.Out) {
			return nil, failure.Usagef("standard output is a terminal: redirect it, or name a file")
		}
		return func(_ context.Context, files io.Reader) error { return writeArchive(t.Out, files) }, nil
	}

	path := filepath.Clean(argument)
	if _, err := os.Lstat(path); err == nil {
		return nil, existingTarget(argument)
	}
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return nil, &failure.Failure{Code: failure.ExitUsage, What: "cannot create " + argument, Why: err.Error()}
	}

	switch filepath.Ext(argument) {
	case ".tar", ".gz", ".tgz", ".zst":
		return func(_ context.Context, files io.Reader) error { return createArchive(path, files) }, nil
	case ".xz", ".bz2", ".zip":
		return nil, failure.Usagef("cannot write the format of %s: use .tar, .tar.gz or .tar.zst", argument)
	}
	return func(_ context.Context, files io.Reader) error { return createDirectory(t, path, files, omissions) }, nil
}

func existingTarget(name string) error {
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: name + " already exists",
		Why:  "an export does not replace files",
		Next: "choose a new name",
	}
}

func writeArchive(w io.Writer, files io.Reader) error {
	buffered := bufio.NewWriterSize(w, 64<<10)
	if err := (archive.Relay{}).Copy(buffered, files); err != nil {
		return err
	}
	return buffered.Flush()
}

func createArchive(path string, files io.Reader) error {
	f, err := durable.Create(path, 0o600)
	if err != nil {
		return err
	}
	defer f.Close() // discards the file unless it was committed

	switch filepath.Ext(path) {
	case ".tar":
		err = writeArchive(f, files)
	case ".zst":
		compressor, _ := zstd.NewWriter(f) // only an option can be invalid
		err = errors.Join(writeArchive(compressor, files), compressor.Close())
	default:
		compressor := gzip.NewWriter(f)
		err = errors.Join(writeArchive(compressor, files), compressor.Close())
	}
	if err != nil {
		return err
	}

	// The export may have taken hours since OpenTarget has looked.
	if _, err := os.Lstat(path); err == nil {
		return existingTarget(path)
	}
	return f.Commit()
}

// createDirectory unpacks an archive in a private directory, so that no other user can interfere, and then moves it to path.
func createDirectory(t *output.Terminal, path string, files io.Reader, omissions *output.Omissions) error {
	private, err := os.MkdirTemp(filepath.Dir(path), ".blixard-export-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(private) }() // empty after a success

	options := archive.Options{
		Top:        filepath.Base(path),
		KeepOwners: os.Geteuid() == 0,
		LeftOut:    omissions.Add,
	}
	checked := archive.Pipe(func(w io.Writer) error { return archive.Relay{To: options.Top}.Copy(w, files) })
	defer checked.Close()
	if err := archive.Unpack(checked, private, options); err != nil {
		return err
	}
	if !options.KeepOwners {
		fmt.Fprintln(t.Err, "All files belong to you. An export as root, or to a tar archive, keeps their owners.")
	}

	// The mode of a file may keep even its owner from opening it.
	complete := filepath.Join(private, options.Top)
	if err := durable.SyncTree(complete); errors.Is(err, fs.ErrPermission) {
		syscall.Sync()
	} else if err != nil {
		return err
	}
	return durable.Rename(complete, path)
}

func dockerTarget(ctx context.Context, volume engine.Volume, omissions *output.Omissions) (Target, error) {
	if volume == "" {
		return nil, failure.Usagef("%s lacks the name of a volume", engine.Prefix)
	}
	if err := checkAbsent(ctx, volume); err != nil {
		return nil, err
	}

	// Docker unpacks as root, and would create the devices of this machine.
	relay := archive.Relay{To: engine.Top, Keep: func(header *tar.Header) bool {
		isDevice := header.Typeflag == tar.TypeChar || header.Typeflag == tar.TypeBlock
		if isDevice {
			omissions.Add("the device", header.Name)
		}
		return !isDevice
	}}
	return func(ctx context.Context, files io.Reader) error {
		// A VM has booted since the first check, and 'docker volume create' accepts an existing volume.
		if err := checkAbsent(ctx, volume); err != nil {
			return err
		}

		checked := archive.Pipe(func(w io.Writer) error { return relay.Copy(w, files) })
		defer checked.Close()
		return volume.Create(ctx, checked)
	}, nil
}

func checkAbsent(ctx context.Context, volume engine.Volume) error {
	exists, err := volume.Exists(ctx)
	if err != nil {
		return err
	}
	if exists {
		return existingTarget("Docker's volume " + string(volume))
	}
	return nil
}
