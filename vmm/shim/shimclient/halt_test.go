package shimclient

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/testtier"
)

// A helper that is stuck in the kernel keeps its PID namespace from ending, and must not keep the program alive.
func TestHaltEndsProgramBesideStuckHelper(t *testing.T) {
	// FIFREEZE and FITHAW
	const (
		freeze = 0xc0045877
		thaw   = 0xc0045878
	)

	for name, hasNamespace := range map[string]bool{"with a PID namespace": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			disk := testtier.NewDisk(t)
			root, err := os.Open(disk.Dir)
			if err != nil {
				t.Fatal(err)
			}
			defer root.Close()
			if err := unix.IoctlSetInt(int(root.Fd()), freeze, 0); err != nil {
				t.Fatal(err)
			}
			defer unix.IoctlSetInt(int(root.Fd()), thaw, 0)

			file := filepath.Join(disk.Dir, "written")
			program := fmt.Sprint("300.", os.Getpid())
			steps := shim.Steps{Beside: [][]string{{"/bin/sh", "-c", "echo >" + file}}}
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

			if err := unix.IoctlSetInt(int(root.Fd()), thaw, 0); err != nil {
				t.Fatal(err)
			}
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
