package executor

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestPowerCutIsReportedAsHostRestarted(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	b.must(vmm.Start, i, scriptVM("1-1", `while :; do sleep 0.05; done`))
	b.awaitReady(i)
	shim := b.queryShim(i).Shim.PID
	b.h.Close()
	// Simulate a power cut: kill all processes, and give the record an older boot id.
	if err := unix.Kill(shim, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	for !shimclient.Dead(b.h.paths.runOf(i.UID)) {
		unix.Nanosleep(&unix.Timespec{Nsec: 1e7}, nil)
	}
	dir := filepath.Join(b.h.paths.statesDir(), i.UID)
	rec, err := readRecord(dir)
	if err != nil || rec.Boot != b.h.bootID {
		t.Fatal(rec, err)
	}
	rec.Boot = "before"
	if err := rec.writeFile(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(b.h.paths.run, "boot"), []byte("before"), 0o600); err != nil {
		t.Fatal(err)
	}
	b.openHost()
	b.awaitExit(i, vocab.HostRestarted)
	if b.awaitDown(i).NeverRun {
		t.Error("it has run, and is reported as one that never did")
	}
}

// A VM that exited before the power cut is not reported as HostRestarted.
func TestPowerCutKeepsEarlierExit(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	b.must(vmm.Start, i, scriptVM("1-1", `while :; do sleep 0.05; done`))
	b.awaitReady(i)
	if err := unix.Kill(b.queryShim(i).Shim.PID, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	b.awaitDown(i)
	b.h.Close()
	if err := os.WriteFile(filepath.Join(b.h.paths.run, "boot"), []byte("before"), 0o600); err != nil {
		t.Fatal(err)
	}
	b.openHost()
	if r := b.awaitDown(i); r.Exit != nil {
		t.Errorf("it had been killed, and now ended by %+v", r.Exit)
	}
}

// QEMU can exit with code 1 and a message after its guest has run, just as after a failed boot.
func TestGuestThatRanIsNotReportedAsNeverRun(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	for name, watched := range map[string]bool{"with a daemon": true, "without a daemon": false} {
		t.Run(name, func(t *testing.T) {
			r := qemuRig(t)
			i := newInstance("1-1", 1)
			r.must(vmm.Start, i, r.vm(i.UID, "exit=1"))
			r.awaitReady(i)
			run := r.h.paths.runOf(i.UID)
			if err := os.WriteFile(filepath.Join(run, "qemu.log"), []byte("qemu: warning\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			if watched && r.awaitDown(i).NeverRun {
				t.Error("the guest was ready, and is reported as one that never ran")
			}
			r.h.Close()
			for !shimclient.Dead(run) {
				unix.Nanosleep(&unix.Timespec{Nsec: 1e7}, nil)
			}
			r.openHost()
			if r.awaitDown(i).NeverRun {
				t.Error("the next daemon reports that the guest never ran")
			}
		})
	}
}

func TestOnlyAMissingOrDamagedRecordCountsAsLost(t *testing.T) {
	t.Parallel()
	log := slog.New(slog.DiscardHandler)
	damaged := t.TempDir()
	if err := os.WriteFile(filepath.Join(damaged, recordFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{t.TempDir(), damaged} {
		if rec, err := readRecordToAdopt(dir, log); rec != nil || err != nil {
			t.Errorf("%s: want a lost record, got %v, %v", dir, rec, err)
		}
	}

	// Like EIO, ENAMETOOLONG shows nothing about the file.
	if _, err := readRecordToAdopt(filepath.Join(damaged, strings.Repeat("x", 300)), log); err == nil {
		t.Error("a failed read counts as a lost record")
	}
}

func TestNewIdentityWaitsForAVMWithoutARunDirectory(t *testing.T) {
	t.Parallel()
	earlier := Config{ClusterID: "c", HostID: "1", StateDir: t.TempDir(), RunRoot: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
	dir := newLayout(&earlier).stateOf("1-1")
	stored := hostRecord{ClusterID: earlier.ClusterID, HostID: earlier.HostID, Format: stateFormat}
	if err := errors.Join(os.MkdirAll(dir, 0o700), vmdir.WriteJSON(earlier.StateDir, hostFile, stored)); err != nil {
		t.Fatal(err)
	}
	lock, err := vmdir.Lock(dir) // as a hypervisor has it
	if err != nil {
		t.Fatal(err)
	}

	if err := EndEarlierHosts(t.Context(), earlier); err != nil {
		t.Errorf("the same identity: %v", err)
	}
	later := earlier
	later.HostID = "2"
	if err := EndEarlierHosts(t.Context(), later); !errors.Is(err, storage.ErrInUse) {
		t.Errorf("another identity, while the VM runs: %v", err)
	}

	vmdir.Unlock(lock)
	if err := EndEarlierHosts(t.Context(), later); err != nil {
		t.Errorf("another identity, after the VM has ended: %v", err)
	}
}
