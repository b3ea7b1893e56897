package executor

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// A daemon is killed after spawning a shim, but before the shim takes its lock. The next daemon
// reports the VM as Down, so the shim must find no start file.
func TestLateShimDoesNotStartVM(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-9", 1)
	witness := filepath.Join(t.TempDir(), "ran")
	a := scriptVM("1-9", "echo >"+witness+"; sleep 60")
	a.Lease = logv1.LeaseClass_LEASE_CLASS_NONE
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	run := b.h.paths.runOf(i.UID)
	order, err := os.ReadFile(filepath.Join(run, vmdir.StartFile))
	if err != nil {
		t.Fatal(err)
	}
	// Recreate the killed daemon's state: a start file, a record and no process.
	b.h.Close()
	_ = shimclient.Sweep(run)
	for !shimclient.Dead(run) {
		time.Sleep(10 * time.Millisecond)
	}
	os.Remove(witness)
	for _, f := range []string{"shim.json", "exit.json"} {
		os.Remove(filepath.Join(run, f))
	}
	if err := os.WriteFile(filepath.Join(run, vmdir.StartFile), order, 0o600); err != nil {
		t.Fatal(err)
	}
	b.openHost()
	if r := b.awaitDown(i); r.Instance != i {
		t.Fatalf("%+v", r)
	}
	soon, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	late := exec.CommandContext(soon, os.Args[0], "-dir", run) // argv[0] makes the test binary a shim
	late.Args[0] = "blixard-shim"
	err = late.Run()
	if late.ProcessState.ExitCode() != shim.CodeStart {
		t.Errorf("the late shim ended with %d (%v), want %d", late.ProcessState.ExitCode(), err, shim.CodeStart)
	}
	if _, err := os.Stat(witness); err == nil {
		t.Fatal("the late shim has started what was reported as not running")
	}
}
