package summary

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// e2fsprogs runs a program of that package on a file that the test has made.
func e2fsprogs(t testing.TB, program string, args ...string) string {
	t.Helper()
	path, err := exec.LookPath("/sbin/" + program)
	if err != nil {
		t.Skip("e2fsprogs is not installed")
	}
	out, err := exec.Command(path, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", program, err, out)
	}
	return string(out)
}

// newDisk returns a file system with a file of 3 MiB.
func newDisk(t testing.TB, size, options string) string {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/file", bytes.Repeat([]byte{1}, 3<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "disk")
	args := append(strings.Fields("-q -t ext4 -E lazy_journal_init=1 "+options), "-d", dir, path, size)
	e2fsprogs(t, "mke2fs", args...)
	return path
}

func readOne(t *testing.T, path string) FileSystem {
	t.Helper()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	size, _ := file.Seek(0, io.SeekEnd)

	systems, err := Read(file, size)
	if err != nil || len(systems) != 1 {
		t.Fatalf("got %+v, %v", systems, err)
	}
	return systems[0]
}

func TestCountersAreThoseOfDumpe2fs(t *testing.T) {
	for name, layout := range map[string]struct{ size, options string }{
		"the default":             {"1G", "-b 4096"},
		"small blocks":            {"64M", "-b 1024"},
		"several meta groups":     {"20G", "-b 4096 -O meta_bg,^resize_inode"},
		"small meta groups":       {"300M", "-b 1024 -O meta_bg,^resize_inode"},
		"a superblock everywhere": {"300M", "-b 1024 -O meta_bg,^resize_inode,^sparse_super"},
		"clusters":                {"4G", "-b 4096 -O bigalloc"},
		"old features":            {"256M", "-O ^64bit,^metadata_csum,^metadata_csum_seed"},
		"a stored seed":           {"256M", "-O metadata_csum_seed"},
	} {
		t.Run(name, func(t *testing.T) {
			path := newDisk(t, layout.size, layout.options)
			dump := e2fsprogs(t, "dumpe2fs", "-h", path)
			field := func(name string) uint64 {
				number, _ := strconv.ParseUint(regexp.MustCompile(`(?m)^` + name + `: +(\d+)`).FindStringSubmatch(dump)[1], 10, 64)
				return number
			}

			// While a file system is mounted, the counters in its superblock are out of date.
			e2fsprogs(t, "debugfs", "-w", "-R", "ssv free_inodes_count 1", path)

			got := readOne(t, path)
			if got.IsDamaged || got.NeedsRecovery || got.AvailableInodes != field("Free inodes") {
				t.Errorf("got %+v for:\n%s", got, dump)
			}
			unreserved := (field("Free blocks") - field("Reserved block count")) * field("Block size")
			if got.AvailableBytes >= unreserved || got.AvailableBytes < unreserved-16<<20 {
				t.Errorf("%d bytes are available, want a little less than %d", got.AvailableBytes, unreserved)
			}
			if got.UsedBytes < 3<<20 || got.UsedBytes > 6<<20 {
				t.Errorf("%d bytes are used, want about 3 MiB", got.UsedBytes)
			}
		})
	}
}

func overwrite(t *testing.T, path string, offset int64, data []byte) {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if _, err := file.WriteAt(data, offset); err != nil {
		t.Fatal(err)
	}
}

func TestDamageIsFound(t *testing.T) {
	for name, damage := range map[string]func(t *testing.T, path string){
		"a recorded error":     func(t *testing.T, path string) { e2fsprogs(t, "debugfs", "-w", "-R", "ssv state 3", path) },
		"a changed superblock": func(t *testing.T, path string) { overwrite(t, path, superblockAt+uuidAt, []byte("garbage")) },
		"zeroed descriptors":   func(t *testing.T, path string) { overwrite(t, path, 4096, make([]byte, 4096)) },
		"a shortened disk":     func(_ *testing.T, path string) { _ = os.Truncate(path, 32<<20) },
	} {
		t.Run(name, func(t *testing.T) {
			path := newDisk(t, "64M", "-b 4096")
			damage(t, path)
			if got := readOne(t, path); !got.IsDamaged {
				t.Errorf("got %+v", got)
			}
		})
	}
}

func TestUnreplayedJournalIsNotDamage(t *testing.T) {
	path := newDisk(t, "64M", "-b 4096")
	e2fsprogs(t, "debugfs", "-w", "-R", "feature needs_recovery", path)
	overwrite(t, path, 4096, make([]byte, 4096)) // as the descriptors of new groups, which only the journal has

	if got := readOne(t, path); got.IsDamaged || !got.NeedsRecovery || got.AvailableBytes == 0 {
		t.Errorf("got %+v", got)
	}
}

func TestFileSystemIsFoundInItsPartition(t *testing.T) {
	const (
		offset  = 1 << 20
		first   = offset / sectorSize
		sectors = 16 << 20 / sectorSize
	)
	content, err := os.ReadFile(newDisk(t, "16M", ""))
	if err != nil {
		t.Fatal(err)
	}

	for name, describeSecond := range map[string]func(disk []byte){
		"MBR": func(disk []byte) {
			binary.LittleEndian.PutUint32(disk[446+16+8:], first)
			binary.LittleEndian.PutUint32(disk[446+16+12:], sectors)
		},
		"GPT": func(disk []byte) {
			copy(disk[512:], "EFI PART")
			binary.LittleEndian.PutUint64(disk[1024+128+32:], first)
			binary.LittleEndian.PutUint64(disk[1024+128+40:], first+sectors-1)
		},
	} {
		disk := append(make([]byte, offset), content...)
		copy(disk[510:], "\x55\xaa")
		describeSecond(disk)

		got, err := Read(bytes.NewReader(disk), int64(len(disk)))
		if err != nil || len(got) != 1 {
			t.Fatalf("%s: got %+v, %v", name, got, err)
		}
		if got[0].Partition != 2 || got[0].Offset != offset || got[0].UsedBytes < 3<<20 {
			t.Errorf("%s: got %+v", name, got)
		}

		clear(disk[offset:][:4096])
		got, err = Read(bytes.NewReader(disk), int64(len(disk)))
		if err != nil || len(got) != 1 || !got[0].IsDamaged {
			t.Errorf("%s: got %+v, %v without the superblock", name, got, err)
		}

		clear(disk[offset:])
		skipped, err := SkippedPartitions(bytes.NewReader(disk), int64(len(disk)), nil)
		if err != nil || len(skipped) != 1 || skipped[0] != 2 {
			t.Errorf("%s: the skipped partitions are %v, %v", name, skipped, err)
		}
	}
}

// hostileDisk has a beginning, which zeros follow, and counts the bytes that are read.
type hostileDisk struct {
	beginning []byte
	readBytes int
}

func (d *hostileDisk) ReadAt(p []byte, offset int64) (int, error) {
	d.readBytes += len(p)
	clear(p)
	copy(p, d.beginning[min(offset, int64(len(d.beginning))):])
	return len(p), nil
}

func FuzzRead(f *testing.F) {
	content, err := os.ReadFile(newDisk(f, "16M", "-O ^metadata_csum,^metadata_csum_seed,meta_bg,^resize_inode"))
	if err != nil {
		f.Fatal(err)
	}
	for at := superblockAt; at < superblockAt+seedAt; at += 4 {
		for _, value := range []uint32{0, 1, 0xffffffff} {
			changed := bytes.Clone(content[:2048])
			binary.LittleEndian.PutUint32(changed[at:], value)
			f.Add(changed)
		}
	}

	f.Fuzz(func(t *testing.T, beginning []byte) {
		disk := &hostileDisk{beginning: beginning}
		if _, err := Read(disk, 20<<30); err != nil || disk.readBytes > 1<<20 {
			t.Errorf("%d bytes were read, with the error %v", disk.readBytes, err)
		}
	})
}

func TestLostSuperblockIsDamage(t *testing.T) {
	for _, blockSize := range []string{"1024", "2048", "4096"} {
		t.Run(blockSize, func(t *testing.T) {
			path := newDisk(t, "200M", "-b "+blockSize)
			overwrite(t, path, 0, make([]byte, 4096))

			got := readOne(t, path)
			if !got.IsDamaged {
				t.Fatalf("got %+v", got)
			}

			// The exit code tells that something was corrected.
			out, _ := exec.Command("/sbin/e2fsck", append(got.CheckerOptions(), "-f", "-y", path)...).CombinedOutput()
			if got := readOne(t, path); got.IsDamaged || got.UsedBytes < 3<<20 {
				t.Errorf("got %+v after the repair:\n%s", got, out)
			}
		})
	}
}

func TestRemainsOfExt4UnderAnotherFormatAreNotDamage(t *testing.T) {
	for signature, offset := range map[string]int64{"XFSB": 0, "LUKS\xba\xbe": 0, "_BHRfS_M": 65600, "SWAPSPACE2": 4086} {
		path := newDisk(t, "16M", "-b 1024")
		overwrite(t, path, 0, make([]byte, 4096))
		overwrite(t, path, offset, []byte(signature))
		disk, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		if got, err := Read(bytes.NewReader(disk), int64(len(disk))); err != nil || len(got) != 0 {
			t.Errorf("%q: got %+v, %v", signature, got, err)
		}
	}
}
