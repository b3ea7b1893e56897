package shimclient

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/testtier"
)

// freezeFileSystem makes each write to the file system of dir sleep uninterruptibly, as on a disk that hangs.
func freezeFileSystem(t *testing.T, dir string) (thaw func()) {
	const (
		fifreeze = 0xc0045877
		fithaw   = 0xc0045878
	)

	root, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	thaw = func() { unix.IoctlSetInt(int(root.Fd()), fithaw, 0) }
	t.Cleanup(func() {
		thaw()
		root.Close()
	})

	if err := unix.IoctlSetInt(int(root.Fd()), fifreeze, 0); err != nil {
		t.Fatal(err)
	}
	return thaw
}

func TestDeadlineEndsVMWhileShimWaitsForDisk(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	disk := testtier.NewDisk(t)
	dir := h.nextDir()
	if err := os.Symlink(disk.Dir, dir); err != nil {
		t.Fatal(err)
	}
	s, err := Spawn(h.ctx(), dir+"/vm", h.program("sleep", "300"))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	// After a rebind, the shim writes shim.json.
	thaw := freezeFileSystem(t, disk.Dir)
	defer h.dies(s.Dir(), slack)
	defer thaw()
	page := h.page(1, leaseLeft)
	if err := s.Rebind(h.ctx(), page.Path()); err != nil {
		t.Fatal(err)
	}

	time.Sleep(until(page, slack))
	if !vmdir.Alive(s.Hello().Shim) {
		t.Error("no thread of the shim is stuck")
	}
	if vmdir.Alive(s.Hello().VM) {
		t.Error("the VM runs after its deadline")
	}
}

// A helper that is stuck in the kernel keeps its PID namespace from ending, and must not keep the program alive.
func TestHaltEndsProgramBesideStuckHelper(t *testing.T) {

	for name, hasNamespace := range map[string]bool{"with a PID namespace": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			disk := testtier.NewDisk(t)
			thaw := freezeFileSystem(t, disk.Dir)

			file := filepath.Join(disk.Dir, "written")
			program := fmt.Sprint("300.", os.Getpid())
			steps := shim.Steps{Sidecars: [][]string{{"/bin/sh", "-c", "echo >" + file}}}
			start, _ := stepped(h, hasNamespace, steps, "exec sleep "+program)
			dir := h.spawn(start).Dir()
			h.eventually("the program runs", func() bool { return running("sleep\x00"+program) == 1 })
			h.eventually("the helper is stuck", func() bool { return isStuck("-c\x00echo >" + file) })

			if err := Halt(dir); err != nil {
				t.Fatal(err)
			}
			h.eventually("the program has ended", func() bool { return running("sleep\x00"+program) == 0 })
			if Dead(dir) {
				t.Error("the directory is free while the helper can still write")
			}

			thaw()
			h.dies(dir, slack)
		})
	}
}

// isStuck reports whether a process whose command line has the mark sleeps uninterruptibly.
func isStuck(mark string) bool {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		cmdline, _ := os.ReadFile(dir + "/cmdline")
		stat, _ := os.ReadFile(dir + "/stat")
		if strings.Contains(string(cmdline), mark) && strings.Contains(string(stat), ") D ") {
			return true
		}
	}
	return false
}
