package transfer

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
)

var terminal = &output.Terminal{Err: io.Discard}

func TestHostileArchiveLeavesNothing(t *testing.T) {
	link := tar.Header{Name: "link", Typeflag: tar.TypeSymlink, Linkname: "../.."}
	for name, c := range map[string]struct {
		entries  []tar.Header
		lacksEnd bool
		isValid  bool
	}{
		"a link alone is harmless":   {entries: []tar.Header{link}, isValid: true},
		"a path upwards":             {entries: []tar.Header{{Name: "a/../../../escaped"}}},
		"a file behind a link":       {entries: []tar.Header{link, {Name: "link/escaped"}}},
		"a link under a second name": {entries: []tar.Header{link, {Name: "b", Typeflag: tar.TypeLink, Linkname: "link"}, {Name: "b/escaped"}}},
		"a hard link to the outside": {entries: []tar.Header{{Name: "a", Typeflag: tar.TypeLink, Linkname: "../../../../../etc/passwd"}}},
		"a link in place of the top": {entries: []tar.Header{{Name: ".", Typeflag: tar.TypeSymlink, Linkname: "/"}}},
		"an end between two entries": {entries: []tar.Header{{Name: "a"}}, lacksEnd: true},
	} {
		var files bytes.Buffer
		w := tar.NewWriter(&files)
		for _, header := range append([]tar.Header{{Name: "./", Typeflag: tar.TypeDir, Mode: 0o755}}, c.entries...) {
			if err := w.WriteHeader(&header); err != nil {
				t.Fatal(err)
			}
		}
		if !c.lacksEnd {
			w.Close()
		}

		for _, file := range []string{"directory", "archive.tar.gz"} {
			dir := t.TempDir()
			target, err := OpenTarget(t.Context(), terminal, dir+"/"+file, terminal.NewOmissions())
			if err != nil {
				t.Fatal(err)
			}
			err = target(t.Context(), bytes.NewReader(files.Bytes()))
			left, _ := os.ReadDir(dir)
			if (err == nil) != c.isValid || (len(left) > 0) != c.isValid {
				t.Errorf("%s, to %s: got the error %v and the files %v", name, file, err, left)
			}
		}
	}
}

func TestExportKeepsATargetThatHasAppearedMeanwhile(t *testing.T) {
	for _, argument := range []string{"data.tar", "docker:data.tar"} {
		// The volumes of this docker are the files of the working directory.
		dir := t.TempDir()
		t.Chdir(dir)
		t.Setenv("PATH", dir)
		if err := os.WriteFile("docker", []byte("#!/bin/sh\necho *\n"), 0o755); err != nil {
			t.Fatal(err)
		}

		target, err := OpenTarget(t.Context(), terminal, argument, terminal.NewOmissions())
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile("data.tar", []byte("other data"), 0o600); err != nil {
			t.Fatal(err)
		}

		var files bytes.Buffer
		w := tar.NewWriter(&files)
		if err := w.WriteHeader(&tar.Header{Name: "./", Typeflag: tar.TypeDir, Mode: 0o755}); err != nil {
			t.Fatal(err)
		}
		w.Close()
		if err := target(t.Context(), &files); err == nil || !strings.Contains(err.Error(), "already exists") {
			t.Errorf("the export to %s returns %v", argument, err)
		}
	}
}
