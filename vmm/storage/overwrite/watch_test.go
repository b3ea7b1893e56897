package overwrite_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/driver/drivertest"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/storage/overwrite"
)

const diskBytes = 8 << 20

// watchedDisk is a file whose first half has data.
type watchedDisk struct {
	*testing.T
	file   *os.File
	marker overwrite.Marker
	pid    int // of the writer
	writer *qmp.Client
}

func (d *watchedDisk) check(err error) {
	d.Helper()
	if err != nil {
		d.Fatal(err)
	}
}

func (d *watchedDisk) open(path string) *os.File {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	d.check(err)
	d.Cleanup(func() { file.Close() })
	return file
}

func (d *watchedDisk) newScratch() *os.File { return d.open(filepath.Join(d.TempDir(), "scratch")) }

func newWatchedDisk(t *testing.T) *watchedDisk {
	d := &watchedDisk{T: t}
	path := filepath.Join(t.TempDir(), "disk")
	d.check(errors.Join(os.WriteFile(path, bytes.Repeat([]byte("old!"), diskBytes/8), 0o600), os.Truncate(path, diskBytes)))

	t.Cleanup(d.marker.Close)
	if err := d.marker.Mark(path); err != nil {
		t.Skipf("needs root, Linux 6.14 and ext4: %v", err)
	}
	d.file = d.open(path)
	return d
}

// startWriter runs QEMU, which can write in each of the ways that hypervisors use.
func (d *watchedDisk) startWriter(options string) {
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil {
		d.Skip(err)
	}
	socket := filepath.Join(drivertest.SocketDir(d.T), "qmp")
	cmd := exec.Command("qemu-system-x86_64", "-M", "none", "-nodefaults", "-display", "none", "-qmp", "unix:"+socket+",server=on,wait=off",
		"-drive", "if=none,id=d,format=raw,discard=unmap,file=disk,"+options)
	cmd.Dir = filepath.Dir(d.file.Name())
	cmd.Stderr = os.Stderr
	d.check(cmd.Start())
	d.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	d.pid = cmd.Process.Pid

	for end := time.Now().Add(time.Minute); d.writer == nil; time.Sleep(20 * time.Millisecond) {
		var err error
		d.writer, err = qmp.Dial(d.Context(), socket, nil)
		if time.Now().After(end) {
			d.Fatal(err)
		}
	}
}

func (d *watchedDisk) request(format string, args ...any) {
	_, err := d.writer.Monitor(d.Context(), `qemu-io d "`+fmt.Sprintf(format, args...)+`"`)
	d.check(err)
}

func (d *watchedDisk) content() []byte {
	content, err := os.ReadFile(d.file.Name())
	d.check(err)
	return content
}

func TestWatchKeepsTheMoment(t *testing.T) {
	for _, options := range []string{"aio=threads", "aio=io_uring", "aio=io_uring,cache=none", "aio=native,cache=none"} {
		t.Run(options, func(t *testing.T) {
			if _, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 0, 0, 0); errno != unix.EFAULT && strings.Contains(options, "uring") {
				t.Skip(errno)
			}
			d := newWatchedDisk(t)
			d.startWriter(options)
			d.request("write -q -P 9 0 4k") // does not wait for the marker
			d.marker.Close()                // as at a restart of the daemon

			want := d.content()
			watch, err := overwrite.StartWatch(t.Context(), d.file, d.newScratch(), []int{d.pid})
			d.check(err)

			got := make([]byte, diskBytes)
			for at := 0; at < diskBytes; at += 1 << 20 {
				var reader sync.WaitGroup
				reader.Go(func() { _, err = watch.ReadAt(got[at:][:1<<20], int64(at)) })
				for _, request := range []string{"write -q -P 1", "write -q -z", "discard -q"} {
					d.request("%s %dk 300k", request, 4*rand.IntN(1900))
				}
				reader.Wait()
				d.check(errors.Join(err, watch.Check()))
			}
			if !bytes.Equal(got, want) || bytes.Equal(d.content(), want) {
				t.Error("the watch does not have the content of its moment, or the file was not written")
			}
		})
	}
}

func TestWriterOutlastsItsWatch(t *testing.T) {
	d := newWatchedDisk(t)
	d.startWriter("aio=threads")
	wantOnlyWatchFailed := func(watch *overwrite.Watch, pattern byte, want error) {
		t.Helper()
		d.request("write -q -P %d 0 4k", pattern)
		if err := watch.Check(); !errors.Is(err, want) || d.content()[0] != pattern {
			t.Errorf("the write is lost, or the watch has the error %v instead of %v", err, want)
		}
	}

	full, err := overwrite.StartWatch(t.Context(), d.file, d.open("/dev/full"), []int{d.pid})
	d.check(err)
	wantOnlyWatchFailed(full, 1, unix.ENOSPC)

	ctx, cancel := context.WithCancel(t.Context())
	canceled, err := overwrite.StartWatch(ctx, d.file, d.newScratch(), []int{d.pid})
	d.check(err)
	cancel()
	wantOnlyWatchFailed(canceled, 2, context.Canceled)
}

func TestWatchRefusesWritesThatItWouldMiss(t *testing.T) {
	d := newWatchedDisk(t)
	wantRefusal := func(phrase string, writers ...int) {
		t.Helper()
		if _, err := overwrite.StartWatch(t.Context(), d.file, d.newScratch(), writers); err == nil || !strings.Contains(err.Error(), phrase) {
			t.Errorf("got %v, want %q", err, phrase)
		}
	}

	d.marker.Close()
	d.startWriter("aio=threads")
	wantRefusal("does not report", d.pid)
	wantRefusal("no process")

	mapped, err := unix.Mmap(int(d.file.Fd()), 0, 4096, unix.PROT_WRITE, unix.MAP_SHARED)
	d.check(err)
	defer unix.Munmap(mapped)
	wantRefusal("has mapped", os.Getpid())
}
