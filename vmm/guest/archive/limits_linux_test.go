package archive

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

const cpuSeconds = 30

// generate returns an archive with empty entries, which is written while it is read.
func generate(count int, entry func(i int) tar.Header) io.ReadCloser {
	return Pipe(func(w io.Writer) error {
		out := tar.NewWriter(w)
		for i := range count {
			header := entry(i)
			if err := out.WriteHeader(&header); err != nil {
				return err
			}
		}
		return out.Close()
	})
}

// sparseArchive returns 2.5 KiB that describe a file which is one hole. Go's writer drops such records, so their names are patched.
func sparseArchive(t *testing.T, size int64) io.Reader {
	records := map[string]string{"XXX.sparse.size": fmt.Sprint(size), "XXX.sparse.numblocks": "1", "XXX.sparse.map": "0,0"}
	content, err := io.ReadAll(generate(1, func(int) tar.Header { return tar.Header{Name: "hole", PAXRecords: records} }))
	if err != nil {
		t.Fatal(err)
	}
	return bytes.NewReader(bytes.ReplaceAll(content, []byte("XXX."), []byte("GNU.")))
}

// readers has the two ways in which a user's archive is read: by cp, and by the client of an import.
var readers = map[string]func(*testing.T, io.Reader) error{
	"Unpack": func(t *testing.T, r io.Reader) error { return Unpack(r, t.TempDir(), Options{}) },
	"Relay":  func(_ *testing.T, r io.Reader) error { return Relay{}.Copy(io.Discard, r) },
}

func TestArchivesUnderCaps(t *testing.T) {
	named := func(count int, prefix string) func(*testing.T) io.Reader {
		return func(*testing.T) io.Reader {
			return generate(count, func(i int) tar.Header { return tar.Header{Name: fmt.Sprint(prefix, i), Mode: 0o644} })
		}
	}
	hole := func(size int64) func(*testing.T) io.Reader {
		return func(t *testing.T) io.Reader { return sparseArchive(t, size) }
	}

	for name, c := range map[string]struct {
		archive func(*testing.T) io.Reader
		refusal string
		isSlow  bool
	}{
		"many files":            {archive: named(20_000, "file"), isSlow: true},
		"deep paths":            {archive: named(50, strings.Repeat("d/", 400)), isSlow: true},
		"a hole of 1 GiB":       {archive: hole(1 << 30), isSlow: true},
		"a hole of 4 EiB":       {archive: hole(1 << 62), refusal: "more than 16 TiB"},
		"paths of nearly 1 MiB": {archive: named(1_000_000, strings.Repeat("d/", 500_000)), refusal: "more than 4096 bytes"},
	} {
		for reader, read := range readers {
			t.Run(name+" in "+reader, func(t *testing.T) {
				if c.isSlow {
					testtier.SkipUnlessSlow(t)
				}
				if !testtier.RunsUnderCaps(t, cpuSeconds) {
					return
				}
				err := read(t, c.archive(t))
				if (err != nil) != (c.refusal != "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
					t.Errorf("got %.300v, want %q", err, c.refusal)
				}
			})
		}
	}
}

func TestArchiveWithEndlessLinksIsRefusedUnderCaps(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if !testtier.RunsUnderCaps(t, cpuSeconds) {
		return
	}

	prefix := strings.Repeat("x", 4000)
	links := generate(1<<30, func(i int) tar.Header {
		return tar.Header{Name: fmt.Sprint(prefix, i), Typeflag: tar.TypeSymlink, Linkname: "a"}
	})
	if err := (Relay{}).Copy(io.Discard, links); err == nil || !strings.Contains(err.Error(), "too many symbolic links") {
		t.Errorf("got %v", err)
	}
}
