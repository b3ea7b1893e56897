package project

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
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

// verifyWith compares the edits with a guest whose /conf is a local directory, and returns their failure as text.
func verifyWith(d *copiedDirectory, guestRoot string) string {
	d.verify(func(*serviceMount, string) guestReader {
		if guestRoot == "" {
			return nil
		}
		return func(inGuest string) io.ReadCloser {
			return archive.Pipe(func(w io.Writer) error {
				return archive.Pack(w, guestRoot+strings.TrimPrefix(inGuest, "/conf"), false, nil)
			})
		}
	})

	f := (&Edits{dirs: []*copiedDirectory{d}}).Err()
	if f == nil {
		return ""
	}
	return strings.ReplaceAll(f.Why+NextLine+f.Next, d.volume.root, "ROOT")
}

// writesIn returns the commands of a failure that change the files of the guest.
func writesIn(text string) string {
	return strings.Join(regexp.MustCompile(`blixard (cp -a|exec) .*`).FindAllString(text, -1), "; ")
}

type tree = map[string]string

// with returns the files with some others. The content "-" removes a file.
func with(original, changes tree) tree {
	all := maps.Clone(original)
	maps.Copy(all, changes)
	maps.DeleteFunc(all, func(_, content string) bool { return content == "-" })
	return all
}

func TestEditsAreFoundByContent(t *testing.T) {
	original := tree{"a": "one", "sub/b": "two"}
	for name, c := range map[string]struct {
		files          tree
		isOtherMachine bool
		want           string
	}{
		"a fresh checkout":                {files: original},
		"a checkout without ignored ones": {files: tree{"a": "one"}, isOtherMachine: true},
		"a deleted directory":             {},
		"an edit of the same size":        {files: tree{"a": "uno", "sub/b": "two"}, want: "blixard cp -a ROOT/a app:/conf/a"},
		"an edit in another checkout":     {files: tree{"a": "uno"}, isOtherMachine: true, want: "blixard cp -a ROOT/a app:/conf/a"},
		"a new file":                      {files: tree{"a": "one", "sub/b": "two", "sub/c": ""}, want: "blixard cp -a ROOT/sub/c app:/conf/sub/c"},
		"a new directory":                 {files: tree{"a": "one", "sub/b": "two", "x/y/z": ""}, want: "blixard cp -a ROOT/x/. app:/conf/x"},
		"a deleted file":                  {files: tree{"a": "one"}, want: "blixard exec app -- rm /conf/sub/b"},
	} {
		root := t.TempDir() + "/conf"
		guest := t.TempDir()
		checkOut(t, root, original)
		checkOut(t, guest, original)
		first := compareWith(root, nil)
		if c.isOtherMachine {
			root = t.TempDir() + "/conf"
		}
		checkOut(t, root, c.files)

		d := compareWith(root, first)
		if got := writesIn(verifyWith(d, guest)); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}

		d.accept(d.unsent)
		if again := compareWith(root, d); len(again.unsent) > 0 {
			t.Errorf("%s: %q remain after they were accepted", name, again.unsent)
		}
	}
}

func TestAdviceWritesOnlyWhereTheGuestHasWhatWasSent(t *testing.T) {
	small := tree{"conf": "one", "db/shop": "empty", "db/old/log": "log"}
	folded := with(small, nil)
	for i := range 1000 {
		folded[fmt.Sprint("many/", i)] = ""
	}

	for name, c := range map[string]struct {
		sent, localEdits, guestEdits tree
		isStopped                    bool
		writes, conflict             string
	}{
		"a deleted file that the service has written": {localEdits: tree{"db/shop": "-"}, guestEdits: tree{"db/shop": "orders"}, conflict: "db/shop"},
		"an edited file that the service has written": {localEdits: tree{"db/shop": "fixed"}, guestEdits: tree{"db/shop": "orders"}, conflict: "db/shop"},
		"an edited file that the service has deleted": {localEdits: tree{"conf": "two"}, guestEdits: tree{"conf": "-"}, conflict: "conf"},
		"a new file that the service has created":     {localEdits: tree{"key": "local"}, guestEdits: tree{"key": "guest"}, conflict: "key"},
		"a new file in place of a directory":          {localEdits: tree{"new": "local"}, guestEdits: tree{"new/new": "guest"}, conflict: "new"},
		"a new directory in place of a file":          {localEdits: tree{"new/a": "local"}, guestEdits: tree{"new": "guest"}, conflict: "new/a"},
		"a new file in a directory that is gone":      {localEdits: tree{"db/old/a": ""}, guestEdits: tree{"db/old/log": "-"}, conflict: "db/old/a"},
		"a deleted file that is now a directory":      {localEdits: tree{"conf": "-"}, guestEdits: tree{"conf": "-", "conf/a": "guest"}},
		"a stopped service":                           {localEdits: tree{"conf": "two", "db/shop": "-", "new": ""}, isStopped: true},
		"a new directory that the service has too": {
			localEdits: tree{"new/a": "local", "new/b": "local"}, guestEdits: tree{"new/b": "guest"},
			writes: "blixard cp -a ROOT/new/a app:/conf/new/a", conflict: "new/b",
		},
		"an edit beside a conflict": {
			localEdits: tree{"conf": "two", "db/shop": "-"}, guestEdits: tree{"db/shop": "orders"},
			writes: "blixard cp -a ROOT/conf app:/conf/conf", conflict: "db/shop",
		},
		"a folded directory that is deleted": {
			sent: folded, localEdits: tree{"db/shop": "-", "db/old/log": "-"}, writes: "blixard exec app -- rm -r /conf/db",
		},
		"a folded directory that is deleted, with a file of the service": {
			sent: folded, localEdits: tree{"db/shop": "-", "db/old/log": "-"}, guestEdits: tree{"db/wal": "orders"}, conflict: "db",
		},
		"a folded directory with edits": {
			sent: folded, localEdits: tree{"db/old/log": "-", "db/new/a": ""},
			writes: "blixard exec app -- rm -r /conf/db/old; blixard cp -a ROOT/db/new/. app:/conf/db/new",
		},
		"a folded directory with edits on both sides": {
			sent: folded, localEdits: tree{"db/new": ""}, guestEdits: tree{"db/shop": "orders"}, conflict: "db",
		},
	} {
		if c.sent == nil {
			c.sent = small
		}
		root := t.TempDir() + "/conf"
		checkOut(t, root, c.sent)
		first := compareWith(root, nil)
		checkOut(t, root, with(c.sent, c.localEdits))
		var guest string
		if !c.isStopped {
			guest = t.TempDir()
			checkOut(t, guest, with(c.sent, c.guestEdits))
		}

		text := verifyWith(compareWith(root, first), guest)
		var conflict string
		if match := regexp.MustCompile(`^conflict: .* changed conf/(.*?);`).FindStringSubmatch(text); match != nil {
			conflict = match[1]
		}
		if writesIn(text) != c.writes || conflict != c.conflict {
			t.Errorf("%s: want the writes %q and the conflict %q, got:\n%s", name, c.writes, c.conflict, text)
		}
	}
}

func TestAdviceDoesNotWriteThroughALink(t *testing.T) {
	root := t.TempDir() + "/conf"
	guest := t.TempDir()
	for _, dir := range []string{root, guest} {
		checkOut(t, dir, tree{"db": "empty"})
		if err := os.Symlink("db", dir+"/current"); err != nil {
			t.Fatal(err)
		}
	}
	first := compareWith(root, nil)
	checkOut(t, root, tree{"db": "empty", "current": "a file"})

	const want = "blixard exec app -- rm /conf/current; blixard cp -a ROOT/current app:/conf/current"
	if got := writesIn(verifyWith(compareWith(root, first), guest)); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRecordOfTheFirstReleaseProvesOnlySmallFiles(t *testing.T) {
	root := t.TempDir() + "/conf"
	guest := t.TempDir()
	checkOut(t, root, tree{"large": largeFile("1"), "plain": "one", "stays": ""})
	stored := compareWith(root, nil).baseline.stored()
	stored.Rests = nil

	checkOut(t, root, tree{"stays": ""})
	checkOut(t, guest, tree{"large": largeFile("2"), "plain": "one", "stays": ""})
	text := verifyWith(compareWithAnnotation(root, stored.String()), guest)
	if writesIn(text) != "blixard exec app -- rm /conf/plain" || !strings.Contains(text, "have changed conf/large;") {
		t.Error(text)
	}
}

func TestAdviceForAVolumeWithoutWriterBeginsWithAnExport(t *testing.T) {
	root := t.TempDir() + "/conf"
	guest := t.TempDir()
	checkOut(t, root, tree{"a": "one"})
	first := compareWith(root, nil)
	checkOut(t, root, tree{"a": "two"})
	checkOut(t, guest, tree{"a": "one", "db": "orders"})

	d := compareWith(root, first)
	d.mounts[0].ReadOnly = true
	text := verifyWith(d, guest)
	if writesIn(text) != "" || strings.Contains(text, "ROOT") || !strings.Contains(text, "volume export conf DIR") {
		t.Error(text)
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

	if text := verifyWith(d, root); text != "" {
		t.Errorf("a guest with the edit: %s", text)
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
		guest := t.TempDir()
		checkOut(t, guest, files)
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

		const want = "blixard cp -a ROOT/a/large app:/conf/a/large; blixard cp -a ROOT/b/script app:/conf/b/script"
		if got := writesIn(verifyWith(d, guest)); got != want {
			t.Errorf("%s: a guest without the edits needs %q, want %q", name, got, want)
		}
		if text := verifyWith(d, root); text != "" {
			t.Errorf("%s: a guest with the edits: %s", name, text)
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
