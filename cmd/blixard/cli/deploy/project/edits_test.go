package project

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/guest/archive"
)

// checkOut makes root a directory with exactly these files.
func checkOut(t *testing.T, root string, files map[string]string) {
	t.Helper()
	if err := os.RemoveAll(root); err != nil {
		t.Fatal(err)
	}
	for name, content := range files {
		file := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// compareWith compares root with the volume that an earlier comparison has created, or with none.
func compareWith(root string, first *copiedDirectory) *copiedDirectory {
	if first == nil {
		return compareWithAnnotation(root, "")
	}
	return compareWithAnnotation(root, first.baseline.String())
}

// compareWithAnnotation compares root with a volume that has a baseline, or with none for "".
func compareWithAnnotation(root, annotation string) *copiedDirectory {
	d := &copiedDirectory{
		project: &specfile.Project{Dir: filepath.Dir(root)},
		volume:  localVolume{name: "conf", root: root},
		top:     ".",
		mounts:  []serviceMount{{service: "app", vm: "app", LocalMount: specfile.LocalMount{Source: root, Target: "/conf"}}},
	}
	if annotation != "" {
		d.volume.old = &blixardv1.Volume{Annotations: map[string]string{vmspec.BaselineAnnotation: annotation}}
	}
	d.compare()
	return d
}

func TestEditsAreFoundByContent(t *testing.T) {
	type files = map[string]string
	original := files{"a": "one", "sub/b": "two"}
	for name, c := range map[string]struct {
		files          files
		isOtherMachine bool
		want           string
	}{
		"a fresh checkout":                {files: original},
		"a checkout without ignored ones": {files: files{"a": "one"}, isOtherMachine: true},
		"a deleted directory":             {},
		"an edit of the same size":        {files: files{"a": "uno", "sub/b": "two"}, want: "blixard cp -a ROOT/a app:/conf/a"},
		"an edit in another checkout":     {files: files{"a": "uno"}, isOtherMachine: true, want: "blixard cp -a ROOT/a app:/conf/a"},
		"a new file":                      {files: files{"a": "one", "sub/b": "two", "sub/c": ""}, want: "blixard cp -a ROOT/sub/c app:/conf/sub/c"},
		"a new directory":                 {files: files{"a": "one", "sub/b": "two", "x/y/z": ""}, want: "blixard cp -a ROOT/x/. app:/conf/x"},
		"a deleted file":                  {files: files{"a": "one"}, want: "blixard exec app -- rm -r /conf/sub/b"},
	} {
		root := t.TempDir() + "/conf"
		checkOut(t, root, original)
		first := compareWith(root, nil)
		if c.isOtherMachine {
			root = t.TempDir() + "/conf"
		}
		checkOut(t, root, c.files)

		d := compareWith(root, first)
		var steps []string
		for _, edit := range d.unsent {
			steps = append(steps, strings.ReplaceAll(d.remedy(edit), root, "ROOT"))
		}
		if got := strings.Join(steps, "; "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}

		d.accept(d.unsent)
		if again := compareWith(root, d); len(again.unsent) > 0 {
			t.Errorf("%s: %q remain after they were accepted", name, again.unsent)
		}
	}
}

func TestLargeDirectoryIsComparedByItsParts(t *testing.T) {
	root := t.TempDir() + "/conf"
	files := map[string]string{"config": "one"}
	for i := range 1000 {
		files[fmt.Sprint("data/", i)] = "row"
	}
	checkOut(t, root, files)
	first := compareWith(root, nil)

	files["data/7"] = "edited"
	checkOut(t, root, files)
	d := compareWith(root, first)
	if !first.baseline.fits() || !slices.Equal(d.unsent, []string{"data"}) {
		t.Fatalf("the baseline has %d bytes, and the edits are %q", len(first.baseline.String()), d.unsent)
	}

	var inGuest bytes.Buffer
	if err := archive.Pack(&inGuest, root+"/data", false, nil); err != nil {
		t.Fatal(err)
	}
	for version, want := range map[*copiedDirectory]bool{first: false, d: true} {
		got, err := version.local.below("data").matchesArchive("data", bytes.NewReader(inGuest.Bytes()))
		if got != want || err != nil {
			t.Errorf("the comparison with the guest returns %t, %v; want %t", got, err, want)
		}
	}
}

// largeFile differs from one with another end only after the part that the hash of 0.1.0 covers.
func largeFile(end string) string { return strings.Repeat("x", 9_000_000) + end }

func makeExecutable(t *testing.T, file string) {
	t.Helper()
	if err := os.Chmod(file, 0o755); err != nil {
		t.Fatal(err)
	}
}

func TestLateByteAndExecutableBitAreEdits(t *testing.T) {
	for name, c := range map[string]struct {
		otherFiles int
		want       []string
	}{
		"single files":       {want: []string{"a/large", "b/script"}},
		"folded directories": {otherFiles: 1000, want: []string{"a", "b"}},
	} {
		root := t.TempDir() + "/conf"
		files := map[string]string{"a/large": largeFile("1"), "b/script": "true", "c/private": ""}
		for i := range c.otherFiles {
			files[fmt.Sprint("c/", i)] = "row"
		}
		checkOut(t, root, files)
		first := compareWith(root, nil)

		files["a/large"] = largeFile("2")
		checkOut(t, root, files)
		makeExecutable(t, root+"/b/script")
		if err := os.Chmod(root+"/c/private", 0o600); err != nil { // as with another umask
			t.Fatal(err)
		}
		d := compareWith(root, first)
		if !slices.Equal(d.unsent, c.want) {
			t.Errorf("%s: the edits are %q, want %q", name, d.unsent, c.want)
		}

		for _, edit := range c.want {
			var inGuest bytes.Buffer
			if err := archive.Pack(&inGuest, filepath.Join(root, edit), false, nil); err != nil {
				t.Fatal(err)
			}
			for version, want := range map[*copiedDirectory]bool{first: false, d: true} {
				got, err := version.local.below(edit).matchesArchive(edit, bytes.NewReader(inGuest.Bytes()))
				if got != want || err != nil {
					t.Errorf("%s: the comparison of %s with the guest returns %t, %v; want %t", name, edit, got, err, want)
				}
			}
		}
	}
}

func TestBaselineOfTheFirstReleaseKeepsItsMeaning(t *testing.T) {
	// 0.1.0 has recorded these hashes for the files below, with bin/script as a program.
	for stored, wantEdits := range map[string][]string{
		`"depth":16,"files":{"bin/script":"3842aa238a3de6aa","data/large":"5b3dac448e5fd427","plain":"c0bf29bc33652d5b"}`: {"bin/script", "data/large"},
		`"depth":1,"files":{"bin":"bad148ad70d1ffd6","data":"2653bb310217c5cf","plain":"c0bf29bc33652d5b"}`:               {"bin", "data"},
	} {
		root := t.TempDir() + "/conf"
		files := map[string]string{"data/large": largeFile("1"), "bin/script": "true", "plain": "one"}
		annotation := `{"checkout":"` + checkoutOf(root) + `",` + stored + `}`
		deploy := func(root string, files map[string]string) (unsent []string) {
			checkOut(t, root, files)
			_ = os.Chmod(root+"/bin/script", 0o755) // one checkout lacks the file
			d := compareWithAnnotation(root, annotation)
			annotation = d.baseline.String()
			return d.unsent
		}

		if unsent := deploy(t.TempDir()+"/conf", map[string]string{"plain": "one"}); len(unsent) > 0 {
			t.Errorf("a checkout without ignored files has the edits %q", unsent)
		}
		if unsent := deploy(root, files); len(unsent) > 0 {
			t.Errorf("the recorded files have the edits %q", unsent)
		}
		if !strings.Contains(annotation, stored) {
			t.Errorf("0.1.0 would find edits with the baseline %s", annotation)
		}

		files["data/large"] = largeFile("2")
		checkOut(t, root, files)
		if unsent := compareWithAnnotation(root, annotation).unsent; !slices.Equal(unsent, wantEdits) {
			t.Errorf("the later edits are %q, want %q", unsent, wantEdits)
		}
	}
}
