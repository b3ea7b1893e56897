package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// This file has the ways in which the disks and links of hosts misbehave.

const (
	mebibyte = 1 << 20
	// diskPage is the block size of the guests' and the hosts' file systems.
	diskPage = 4096
)

// overwrite durably changes a file without the knowledge of its block server.
func overwrite(path string, offset int64, text string) {
	file := orPanic(os.OpenFile(path, os.O_WRONLY, 0))
	defer file.Close()
	orPanic(file.WriteAt([]byte(text), offset))
	orPanic(0, file.Sync())
}

// readText returns the text with which a page of a file begins.
func readText(path string, offset int64) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()

	page := make([]byte, diskPage)
	_, err = file.ReadAt(page, offset)
	return unix.ByteSliceToString(page), err
}

// findPages returns the offsets of the pages of a file that begin with a text.
func findPages(t testing.TB, path, text string) (offsets []int64) {
	file := orPanic(os.Open(path))
	defer file.Close()
	orPanic(0, hostfs.EachBlock(t.Context(), vfs.OSFile{File: file}, orPanic(file.Stat()).Size(), func(at int64, data []byte) error {
		for i := 0; i < len(data); i += diskPage {
			if bytes.HasPrefix(data[i:], []byte(text)) {
				offsets = append(offsets, at+int64(i))
			}
		}
		return nil
	}))
	return offsets
}

// slowDownLink limits the link of a machine to 4 Mbit/s in each direction.
func (d *database) slowDownLink(n *Node) {
	const limit = "root tbf rate 4mbit burst 32k latency 50ms"
	d.lan.Run("tc qdisc add dev port%d %s", d.indexOf(n), limit)
	d.machines[n].Run("tc qdisc add dev eth0 %s", limit)
}

// secondDisk has the volumes and the other files of a node's VMs. The database of the node stays on the first disk.
// A power cut only unmounts a second disk, which so loses no write.
type secondDisk struct {
	t     testing.TB
	dir   string // the mount point
	image string // has the file system
	// device is the image, or a slow file with the same content.
	device string
}

// newSecondDisk copies the files of a node, whose daemon must not run, to a new file system.
func newSecondDisk(n *Node, mkfs string) *secondDisk {
	n.t.Helper()
	image := filepath.Join(n.t.TempDir(), "image")
	disk := &secondDisk{t: n.t, dir: filepath.Join(n.DataDir, "host"), image: image, device: image}
	mustRunTools(n.t, `truncate -s 64G "$1"; `+mkfs+` "$1"`, image)

	const move = `mount -o loop,X-mount.mkdir "$3" "$2"; trap 'umount "$2"; rmdir "$2"' EXIT; cp -a "$1/." "$2"; rm -r "$1"`
	mustRunTools(n.t, move, disk.dir, image+".aside", image)
	return disk
}

// mount must precede the start of the daemon, which has its own mount namespace.
func (s *secondDisk) mount() {
	s.t.Helper()
	mustRunTools(s.t, `mount -o loop,X-mount.mkdir "$1" "$2"`, s.device, s.dir)
}

// bytesWritten returns how much the mounted device has written.
func (s *secondDisk) bytesWritten() int64 {
	const (
		sectorsWrittenField = 6
		sectorBytes         = 512
	)
	var stat unix.Stat_t
	orPanic(0, unix.Stat(s.dir, &stat))
	counters := orPanic(os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(stat.Dev), unix.Minor(stat.Dev))))
	return sectorBytes * orPanic(strconv.ParseInt(strings.Fields(string(counters))[sectorsWrittenField], 10, 64))
}

// mountBtrfs gives a node, whose daemon must not run, a disk with checksums.
func mountBtrfs(n *Node) *secondDisk {
	n.t.Helper()
	skipWithoutTools(n.t, "mkfs.btrfs")
	disk := newSecondDisk(n, "mkfs.btrfs -q --metadata single")
	disk.mount()
	return disk
}

// breakPage makes the page of a file on btrfs unreadable, until the page is written again. No other page of the disk
// may begin with the same text.
func (s *secondDisk) breakPage(path string, offset int64) {
	s.t.Helper()
	text := orPanic(readText(path, offset))
	file := orPanic(os.Open(path))
	defer file.Close()
	orPanic(0, unix.Syncfs(int(file.Fd())))

	for _, at := range findPages(s.t, s.image, text) {
		overwrite(s.image, at, "the checksum is wrong now")
	}
	eventually(s.t, time.Minute, "a read error in "+path, func() error {
		orPanic(0, unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))
		if text, err := readText(path, offset); !errors.Is(err, unix.EIO) {
			return fmt.Errorf("read %q with the error %v", text, err)
		}
		return nil
	})
}

// mountSlowDisk gives a node, whose daemon must not run, a disk that writes 8 MB/s.
func mountSlowDisk(n *Node) *secondDisk {
	n.t.Helper()
	skipWithoutTools(n.t, "nbdkit", "nbdfuse")
	disk := newSecondDisk(n, "mkfs.ext4 -q -b 4096 -N 20000 -J size=32 -E lazy_itable_init=0,lazy_journal_init=1 -O ^resize_inode")
	fuseDir := disk.image + ".fuse"
	disk.device = filepath.Join(fuseDir, "nbd")
	n.must(os.Mkdir(fuseDir, 0o700))

	server := exec.Command("nbdfuse", fuseDir, "--command",
		"nbdkit", "--single", "--exit-with-parent", "--filter=rate", "file", disk.image, "rate=64000000", "burstiness=0.1")
	n.must(server.Start())
	n.t.Cleanup(func() {
		// The file system must write its last blocks while the server still runs.
		n.Lose()
		_, _ = runTool("sh", "-c", `sync -f "$1"; umount -l "$1"; rmdir "$1"; umount -l "$2"; rmdir "$2"`, "sh", disk.dir, fuseDir)
		_ = server.Process.Kill()
		_ = server.Wait()
	})
	eventually(n.t, time.Minute, "the file of nbdfuse", func() error {
		_, err := os.Stat(disk.device)
		return err
	})

	disk.mount()
	return disk
}
