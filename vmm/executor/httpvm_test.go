package executor

import (
	"path/filepath"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/driver/httpvm"
)

const (
	cloudKind       = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	firecrackerKind = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
)

func TestHypervisorExitCodesAreExplained(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind   blixardv1.Hypervisor
		word   string
		reason vocab.VMReason
		code   int32
		says   string
	}{
		{firecrackerKind, "fake.exit=148", vocab.Crashed, 148, "seccomp"},
		{firecrackerKind, "fake.exit=149", vocab.Crashed, 149, "SIGBUS"},
		{firecrackerKind, "fake.exit=157", vocab.Crashed, 157, "SIGILL"},
		{firecrackerKind, "fake.exit=77", vocab.Crashed, 77, "no known meaning"},
		{firecrackerKind, "fake.early=153", vocab.BootFailed, 153, "invalid arguments"},
		{firecrackerKind, "fake.early=1", vocab.BootFailed, 1, "it ends before its guest is up"},
		{cloudKind, "fake.exit=1", vocab.Crashed, 1, "exit code 1"},
		{cloudKind, "fake.early=1", vocab.BootFailed, 1, "it ends before its guest is up"},
	} {
		t.Run(c.kind.String()+" "+c.word, func(t *testing.T) {
			b := fakeBench(t, c.kind)
			i := newInstance("1-1", 1)
			b.must(vmm.Start, i, b.fakeVM(c.kind, i.UID, c.word))
			if e := b.awaitExit(i, c.reason); e.Code != c.code || !strings.Contains(e.Message, c.says) {
				t.Errorf("%+v", e)
			}
		})
	}
}

func (b *bench) fakeVM(kind blixardv1.Hypervisor, uid, cmdline string) *logv1.Assignment {
	a := scriptVM(uid, "")
	a.Hypervisor = kind
	a.Spec = &blixardv1.VMSpec{MemoryBytes: 128 << 20, Vcpus: 1, Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
		Kernel: b.putArtifact([]byte("\x7fELF, and the rest is of no importance")), Cmdline: cmdline,
	}}}
	return a
}

func TestFirecrackerConfigErrorIsReported(t *testing.T) {
	t.Parallel()
	b := fakeBench(t, firecrackerKind)
	i := newInstance("1-1", 1)
	a := b.fakeVM(firecrackerKind, i.UID, "")
	a.Spec.Vcpus = 64
	b.must(vmm.Start, i, a)
	if e := b.awaitExit(i, vocab.BootFailed); e.Code != 152 || !strings.Contains(e.Message, "an invalid configuration") || !strings.Contains(e.Message, "single json failed") {
		t.Errorf("%+v", e)
	}
}

// Requests to an API that never responds fail, and Kill still works.
func TestHungAPITimesOut(t *testing.T) {
	t.Parallel()
	for _, kind := range []blixardv1.Hypervisor{cloudKind, firecrackerKind} {
		b := fakeBench(t, kind)
		i := newInstance("1-1", 1)
		b.must(vmm.Start, i, b.fakeVM(kind, i.UID, "fake.mute=1"))
		b.awaitConsole(i.UID, "tick 1 ")
		for _, verb := range []vmm.Verb{vmm.Stop, vmm.Pause, vmm.Resume} {
			if err := b.doVerb(verb, i, nil); err == nil {
				t.Errorf("%v: %v was done", kind, verb)
			}
		}
		b.must(vmm.Kill, i, nil)
		b.awaitExit(i, vocab.Killed)
	}
}

// An unknown request ends the fake, so no test can pass with one.
func TestFakeRejectsUnknownRequests(t *testing.T) {
	t.Parallel()
	for kind, call := range map[blixardv1.Hypervisor][2]string{
		cloudKind: {"PUT", "/api/v1/vm.boot"}, firecrackerKind: {"PUT", "/mmds"},
	} {
		b := fakeBench(t, kind)
		i := newInstance("1-1", 1)
		b.must(vmm.Start, i, b.fakeVM(kind, i.UID, ""))
		b.awaitReady(i)
		_ = httpvm.Client{Socket: filepath.Join(b.h.paths.runOf(i.UID), driver.APISocket)}.Call(t.Context(), call[0], call[1], nil, nil)
		if e := b.awaitExit(i, vocab.Crashed); e.Code != fakevmm.CodeViolation || !strings.Contains(b.readConsole(i.UID), "VIOLATION: "+call[0]+" "+call[1]) {
			t.Errorf("%+v", e)
		}
	}
}

// On a host whose clock is not the TSC, Firecracker exits if it is to advance the clock of a guest.
func TestFirecrackerRestoresSnapshotWithoutHostTime(t *testing.T) {
	t.Parallel()
	b := fakeBench(t, firecrackerKind)
	i := newInstance("1-1", 1)
	a := b.fakeVM(firecrackerKind, "1-1", "blixard.tick=20ms fake.clockless=1")
	b.must(vmm.Start, i, a)
	b.awaitReady(i)
	b.awaitConsole(i.UID, "tick 2 ")
	if _, err := b.doAction(vmm.Action{Verb: vmm.Snapshot, Instance: i, Assignment: a, Snapshot: "1-50"}); err != nil {
		t.Fatal(err)
	}
	b.must(vmm.Kill, i, nil)
	b.awaitExit(i, vocab.Killed)
	i.Attempt++
	from := &logv1.RestoreFrom{Uid: "1-50", Name: "snap", Index: 60, Memory: true}
	if _, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: i, Assignment: a, Restore: from}); err != nil {
		t.Fatal(err)
	}
	b.awaitReport("restored", i, func(v vmm.Report) bool { return v.Ready && !v.Paused && v.Restored == 60 })
}
