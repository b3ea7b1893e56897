package transfer

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"github.com/blixard/blixard/cmd/blixard/cli/docker/engine"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/oci"
)

// Source has the files for an import.
type Source struct {
	name string
	// write writes a tar archive without compression, whose top entry is top.
	write func(context.Context, io.Writer) error
	top   string
	// dir is the local directory with the files, or "".
	dir string
	// isStream means that write works only once.
	isStream bool
	writers  sync.WaitGroup
	// sockets is complete when write has returned.
	sockets archive.Omissions
}

// OpenSource returns the source for an argument: a directory, a tar archive, docker:VOLUME, or - for standard input.
func OpenSource(ctx context.Context, t *output.Terminal, argument string) (*Source, error) {
	if name, ok := strings.CutPrefix(argument, engine.Prefix); ok {
		return dockerSource(ctx, t, engine.Volume(name))
	}
	if argument == "-" {
		if output.IsTerminal(t.In) {
			return nil, failure.Usagef("standard input is a terminal: redirect it from a tar archive")
		}
		write := func(_ context.Context, w io.Writer) error { return decompress(w, t.In) }
		return &Source{name: "standard input", write: write, isStream: true}, nil
	}

	info, err := os.Stat(argument)
	if err != nil {
		return nil, &failure.Failure{
			Code: failure.ExitUsage,
			What: "cannot read " + argument,
			Why:  errors.Unwrap(err).Error(),
			Next: "name a directory, a tar archive, docker:VOLUME, or - for standard input",
		}
	}
	if info.IsDir() {
		return directorySource(argument), sheetfile.Refuse(argument, "the volume")
	}

	write := func(_ context.Context, w io.Writer) error {
		f, err := os.Open(argument)
		if err != nil {
			return err
		}
		defer f.Close()
		return decompress(w, f)
	}
	return &Source{name: argument, write: write, isStream: !info.Mode().IsRegular()}, nil
}

func decompress(w io.Writer, r io.Reader) error {
	plain, err := oci.Decompress(r)
	if err != nil {
		return err
	}
	defer plain.Close()
	_, err = io.Copy(w, plain)
	return err
}

func directorySource(dir string) *Source {
	const followLink = true
	source := &Source{name: dir, dir: dir}
	source.write = func(_ context.Context, w io.Writer) error {
		source.sockets = archive.Omissions{} // an import may be repeated
		return archive.Pack(w, dir+"/.", followLink, source.sockets.Add)
	}
	return source
}

func dockerSource(ctx context.Context, t *output.Terminal, volume engine.Volume) (*Source, error) {
	exists, err := volume.Exists(ctx)
	if err != nil {
		return nil, err
	}
	if !exists {
		return nil, &failure.Failure{
			Code: failure.ExitNotFound,
			What: fmt.Sprintf("Docker has no volume %q", volume),
			Next: "'docker volume ls' lists its volumes",
		}
	}
	if err := volume.CheckUnused(ctx); err != nil {
		return nil, err
	}

	dir, err := volume.Directory(ctx)
	if err != nil {
		return nil, err
	}
	source := directorySource(dir)
	if dir == "" {
		fmt.Fprintln(t.Err, "Docker passes on no ACLs and no extended attributes except capabilities. Root on Docker's machine can import them.")
		source = &Source{name: engine.Prefix + string(volume), write: volume.Pack, top: engine.Top}
	}

	// A container may start during the copy.
	write := source.write
	source.write = func(ctx context.Context, w io.Writer) error {
		if err := write(ctx, w); err != nil {
			return err
		}
		return volume.CheckUnused(ctx)
	}
	return source, nil
}

// Measure returns what the files need in a volume, and shows the progress. A stream counts as empty.
func (from *Source) Measure(ctx context.Context, t *output.Terminal) (usage draft.Usage, err error) {
	switch {
	case from.dir != "":
		usage, err = draft.MeasureDirectory(t, from.dir)

	case !from.isStream:
		progress := t.NewProgress()
		defer progress.Clear()
		err = from.relay(ctx, io.Discard, func(header *tar.Header) bool {
			usage.AddEntry(header)
			if usage.Files%1000 == 1 || header.Size > 1<<20 {
				progress.Set("measuring %s: %s", from.name, output.Bytes(usage.Bytes))
			}
			return false
		})
	}
	return usage, explain("cannot read "+from.name, err)
}

// pack writes the archive for abi.FillVolume.
func (from *Source) pack(ctx context.Context, w io.Writer) error { return from.relay(ctx, w, nil) }

// relay is pack with the function Keep of an archive.Relay.
func (from *Source) relay(ctx context.Context, w io.Writer, keep func(*tar.Header) bool) error {
	from.writers.Add(1)
	files := archive.Pipe(func(w io.Writer) error {
		defer from.writers.Done()
		return from.write(ctx, w)
	})
	defer files.Close()

	stop := context.AfterFunc(ctx, func() { _ = files.Close() })
	defer stop()
	return archive.Relay{From: from.top, To: abi.ContentName, Keep: keep}.Copy(w, files)
}

// Close waits until an interrupted source has removed its temporary container. A stream has none, and may block.
func (from *Source) Close() {
	if !from.isStream {
		from.writers.Wait()
	}
}
