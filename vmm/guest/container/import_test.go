package container

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/testtier"
)

// newFiles returns an archive with the files a and b.
func newFiles(rootRecords map[string]string) io.Reader {
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	w.WriteHeader(&tar.Header{Name: "content/", Mode: 0o750, PAXRecords: rootRecords})
	for _, name := range []string{"content/a", "content/b"} {
		w.WriteHeader(&tar.Header{Name: name, Size: 3, Mode: 0o644})
		io.WriteString(w, "new")
	}
	w.Close()
	return &files
}

func TestImportSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const oldFiles = "a=old c=old "
	const allNew = "a=new b=new "

	// The journal may reach the disk at any time, and without the content of files.
	commitJournal := func(volume string) { must(durable.WriteFile(volume+".other", nil, 0o600)) }

	for _, c := range []struct {
		name, want string
		work       func(volume string)
	}{
		{"during the transfer", oldFiles, func(volume string) {
			_ = stageImport(volume, io.LimitReader(newFiles(nil), 3*512), nil) // ends after the first file
			commitJournal(volume)
		}},
		{"during the deletion", allNew, func(volume string) {
			must(stageImport(volume, newFiles(nil), nil))
			must(os.Remove(volume + "/a"))
			commitJournal(volume)
		}},
		{"during the move", allNew, func(volume string) {
			must(stageImport(volume, newFiles(nil), nil))
			must(removeAllExcept(volume, importDir))
			must(setImportStep(volume+"/"+importDir, stepMoving))
			must(os.Rename(volume+"/"+importDir+"/content/a", volume+"/a"))
			commitJournal(volume)
		}},
		{"after the end", allNew, func(volume string) { must(Import(volume, newFiles(nil), true, nil)) }},
	} {
		volume := filepath.Join(disk.Dir, c.name)
		must(durable.WriteFileWithParents(volume+"/a", []byte("old"), 0o644))
		must(durable.WriteFile(volume+"/c", []byte("old"), 0o644))
		c.work(volume)
		disk.CutPower()
		disk.PowerOn()
		must(settleImport(volume))

		got := ""
		entries, _ := os.ReadDir(volume)
		for _, entry := range entries {
			content, _ := os.ReadFile(filepath.Join(volume, entry.Name()))
			got += entry.Name() + "=" + string(content) + " "
		}
		if got != c.want {
			t.Errorf("a power cut %s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestImportedFilesDoNotInheritAnACL(t *testing.T) {
	// user::rwx, user:70:rwx, group::---, mask::rwx, other::---
	const noID = "\xff\xff\xff\xff"
	const acl = "\x02\x00\x00\x00" + "\x01\x00\x07\x00" + noID + "\x02\x00\x07\x00\x46\x00\x00\x00" +
		"\x04\x00\x00\x00" + noID + "\x10\x00\x07\x00" + noID + "\x20\x00\x00\x00" + noID

	volume := testtier.NewDisk(t).Dir
	skip := func(what, _ string) { t.Skip("the kernel does not support", what) }
	if err := Import(volume, newFiles(map[string]string{"SCHILY.xattr." + archive.DefaultACL: acl}), true, skip); err != nil {
		t.Fatal(err)
	}
	if _, err := unix.Getxattr(volume, archive.DefaultACL, nil); err != nil {
		t.Errorf("the root lacks its default ACL: %v", err)
	}
	if _, err := unix.Getxattr(volume+"/a", archive.AccessACL, nil); err == nil {
		t.Error("the user 70 has got access to a file")
	}
}
