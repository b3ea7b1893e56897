package agent

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestCopyFromGuestNamesItsSockets(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mknod(dir+"/db.sock", syscall.S_IFSOCK|0o600, 0); err != nil {
		t.Fatal(err)
	}

	leftOut, err := connectTo(t, &Server{}).CopyFrom(t.Context(), Copy{Path: dir + "/."}, io.Discard)
	if want := []string{`the socket "db.sock"`}; err != nil || !slices.Equal(leftOut, want) {
		t.Errorf("got %q and %v, want %q", leftOut, err, want)
	}
}

// JSON needs six bytes for each "<", and the result must still fit into one frame.
func TestCopyToGuestNamesItsFirstOmissionsAndCountsTheRest(t *testing.T) {
	const count = 300
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	for i := range count {
		header := &tar.Header{
			Name:       fmt.Sprint(i, strings.Repeat("<", 240)),
			PAXRecords: map[string]string{"SCHILY.xattr.unknown.note": "a"},
		}
		if err := w.WriteHeader(header); err != nil {
			t.Fatal(err)
		}
	}
	w.Close()

	leftOut, err := connectTo(t, &Server{}).CopyTo(t.Context(), Copy{Path: t.TempDir(), Directory: true}, &files)
	if err != nil || len(leftOut) < 2 {
		t.Fatalf("got %q and %v", leftOut, err)
	}
	named := len(leftOut) - 1
	if !strings.HasPrefix(leftOut[0], `the attribute "unknown.note" of "0<`) || !strings.Contains(leftOut[named], fmt.Sprint(count-named, " more")) {
		t.Errorf("got %q", leftOut)
	}
}
