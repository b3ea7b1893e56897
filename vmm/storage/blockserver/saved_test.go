package blockserver

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// readSaved returns the entries of an archive by the last part of their names.
func readSaved(t *testing.T, file string) map[string]string {
	t.Helper()
	data, err := os.ReadFile(file)
	check(t, err)

	entries := map[string]string{}
	archive := tar.NewReader(bytes.NewReader(data))
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return entries
		}
		check(t, err)
		content, err := io.ReadAll(archive)
		check(t, err)
		entries[path.Base(header.Name)] = string(content)
	}
}

func TestTarReadsSavedRegions(t *testing.T) {
	file := filepath.Join(t.TempDir(), "saved", "1-1.tar")
	archive, err := OpenSaved(vfs.OS, file)
	check(t, err)
	defer archive.Close()
	f := &copyFile{saved: archive, disk: archive}

	check(t, f.SaveBeforeImage(0, 7, []byte("deleted")))
	check(t, os.Truncate(file, 0)) // as 'disk purge' does
	check(t, f.SaveBeforeImage(4096, 5, []byte("first")))
	check(t, f.SaveBeforeImage(8192, 1<<20, nil))
	check(t, f.SaveBeforeImage(0, 4000, make([]byte, 4000)))
	check(t, os.Truncate(file, f.savedBytes-2000)) // as a power cut does
	check(t, f.SaveBeforeImage(4096, 6, []byte("second")))

	out, err := exec.Command("tar", "-xOf", file).CombinedOutput()
	if err != nil || string(out) != "firstsecond" {
		t.Errorf("tar prints %q (%v)", out, err)
	}
	if _, ok := readSaved(t, file)["offset-8192-length-1048576.zeros"]; !ok {
		t.Errorf("the archive lacks the zeros: %q", readSaved(t, file))
	}
}

func TestTarReadsPastDamagedHeader(t *testing.T) {
	for name, header := range map[string][]byte{"wrong bytes": []byte("rot"), "zeros": make([]byte, tarBlock)} {
		file := filepath.Join(t.TempDir(), "1-1.tar")
		archive, err := OpenSaved(vfs.OS, file)
		check(t, err)
		defer archive.Close()
		saveInNewProcess := func(text string) {
			check(t, (&copyFile{saved: archive, disk: archive}).SaveBeforeImage(0, uint64(len(text)), []byte(text)))
		}

		saveInNewProcess("first")
		saveInNewProcess("second")
		_, err = archive.WriteAt(header, 0)
		check(t, err)
		saveInNewProcess("third")

		out, err := exec.Command("tar", "--ignore-zeros", "-xOf", file).Output() // tar also reports the damage
		if string(out) != "secondthird" {
			t.Errorf("%s: tar prints %q (%v)", name, out, err)
		}
	}
}

func TestTornEntryThatLooksLikeAnArchiveHidesNoLaterEntry(t *testing.T) {
	file := filepath.Join(t.TempDir(), "1-1.tar")
	archive, err := OpenSaved(vfs.OS, file)
	check(t, err)
	defer archive.Close()

	ofGuest := append([]byte(inEachName), make([]byte, 8*tarBlock)...)
	check(t, (&copyFile{saved: archive, disk: archive}).SaveBeforeImage(0, uint64(len(ofGuest)), ofGuest))
	check(t, archive.Truncate(2*tarBlock))
	check(t, (&copyFile{saved: archive, disk: archive}).SaveBeforeImage(0, 5, []byte("later")))

	if out, err := exec.Command("tar", "-xOf", file).Output(); string(out) != "later" {
		t.Errorf("tar prints %.20q (%v)", out, err)
	}
}

// verify lets a session verify the mirror, and returns the differences.
func (r *rig) verify(resolution logv1.Resolution) (differences []*logv1.Extent) {
	r.with(func() {
		r.desired = proto.CloneOf(r.desired)
		r.desired.Version++
		r.desired.Peers[0].Verification = &logv1.Verification{Id: r.desired.Version, Resolution: resolution}
	})
	await(r.t, "the result of the verification", func() (isDone bool) {
		r.with(func() {
			isDone = r.desired.Peers[0].Verification == nil
			differences = r.desired.Peers[0].Differences
		})
		return isDone
	})
	return differences
}

func (h *host) overwrite(offset int64, text string) {
	f, err := os.OpenFile(h.disk(), os.O_WRONLY, 0)
	check(h.t, err)
	defer f.Close()
	_, err = f.WriteAt([]byte(text), offset)
	check(h.t, err)
}

// The receiver saves under its filter of system calls, and both processes without the daemon's rights.
func TestRepairSavesTheLosingVersion(t *testing.T) {
	t.Parallel()
	for _, resolution := range []logv1.Resolution{logv1.Resolution_RESOLUTION_KEEP_WRITER, logv1.Resolution_RESOLUTION_KEEP_MIRROR} {
		t.Run(resolution.String(), func(t *testing.T) {
			r := newRig(t, testUser())
			loser := r.mirror
			if resolution == logv1.Resolution_RESOLUTION_KEEP_MIRROR {
				loser = r.writer
			}
			loser.overwrite(65536, "rot!")

			found := r.verify(logv1.Resolution_RESOLUTION_UNSPECIFIED)
			if len(found) != 1 || found[0].Offset != 65536 || found[0].Length != 65536 {
				t.Fatalf("the differences are %v, want the second chunk", found)
			}
			if left := r.verify(resolution); len(left) > 0 {
				t.Fatalf("the repair has left %v", left)
			}

			r.requireEqual()
			if bytes.Contains(loser.content(), []byte("rot!")) {
				t.Error("the wrong version has won")
			}
			if saved := readSaved(t, loser.saved())["offset-65536-length-65536"]; !strings.HasPrefix(saved, "rot!old!") {
				t.Errorf("the saved region begins with %.8q", saved)
			}
		})
	}
}

// The receiver keeps running while its VM is stopped, and has the earlier label in its memory.
func TestMirrorThatIsPutBackUnderItsReceiverCatchesUp(t *testing.T) {
	t.Parallel()
	r := newRig(t, testUser())
	monday := map[string][]byte{}
	for _, name := range []string{DiskFile, LabelFile} {
		data, err := os.ReadFile(filepath.Join(r.mirror.dir, name))
		check(t, err)
		monday[name] = data
	}
	g := r.activate(r.startGuest())
	g.write(0, "friday")
	r.with(func() { r.guest = ""; r.step() })
	r.writer.daemon.Load().AwaitClosed(g.name)

	for name, data := range monday {
		check(t, os.WriteFile(filepath.Join(r.mirror.dir, name), data, 0o600))
	}
	r.activate(r.startGuest()).write(100, "saturday")

	await(t, "the mirror has friday, and is in sync", func() bool {
		return bytes.HasPrefix(r.mirror.content(), []byte("friday")) && r.isInSync()
	})
}

// The error for a damaged key advises that.
func TestReceiverFollowsANewKey(t *testing.T) {
	t.Parallel()
	r := newRig(t, testUser())
	check(t, os.Remove(filepath.Join(r.mirror.dir, keyFile)))
	check(t, CreateKey(vfs.OS, r.mirror.dir, rand.Reader))
	r.with(func() {
		r.desired = proto.CloneOf(r.desired)
		r.desired.Version++
		r.desired.Peers[0].Key = r.mirror.report().Key
	})

	r.activate(r.startGuest()).write(0, "new")

	await(t, "the mirror gets the write", func() bool { return bytes.HasPrefix(r.mirror.content(), []byte("new")) })
}
