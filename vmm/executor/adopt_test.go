package executor

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

func TestUnreadableStartFileCostsNoExit(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	job := newInstance("1-1", 1)
	release := filepath.Join(t.TempDir(), "release")
	b.must(vmm.Start, job, scriptVM("1-1", `until [ -e `+release+` ]; do sleep 0.05; done; exit 5`))
	b.h.Close()

	run := b.h.paths.runOf("1-1")
	b.check(os.WriteFile(release, nil, 0o600))
	for !shimclient.Dead(run) {
		time.Sleep(10 * time.Millisecond)
	}

	// While a file has a write lease, each other open fails with EAGAIN, also for root.
	start, err := os.OpenFile(filepath.Join(run, vmdir.StartFile), os.O_RDWR, 0)
	b.check(err)
	if _, err := unix.FcntlInt(start.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		t.Skipf("this file system grants no leases: %v", err)
	}
	h, err := New(b.h.cfg)
	if err == nil {
		h.Close()
		t.Error("a host has started without the start file of a VM")
	} else if !strings.Contains(err.Error(), start.Name()) {
		t.Errorf("the error does not name the file: %v", err)
	}

	b.check(start.Close())
	b.openHost()
	if exit := b.awaitExit(job, vocab.Exited); exit.Code != 5 {
		t.Errorf("the exit is %+v, want code 5", exit)
	}
}
