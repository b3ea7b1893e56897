package executor

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/testtier"
)

// A guest that gets no CPU during timer calibration is reset, and then boots normally.
func TestGuestWithoutTimerIsReset(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	b := newGuestBench(t)
	if b.h.installed(blixardv1.Hypervisor_HYPERVISOR_QEMU).driver.(*qemu.Driver).Machine().KVM {
		t.Skip("with KVM Linux needs to measure nothing")
	}
	for try := uint64(1); try <= 3; try++ {
		i := newInstance(fmt.Sprint("starved-", try), 1)
		b.must(vmm.Start, i, b.imageVM(i.UID, "loglevel=7 blixard.tick=50ms"))
		f, err := driver.ReadProcessTree(b.h.paths.runOf(i.UID))
		if err != nil || len(f.PIDs()) == 0 {
			t.Fatal(f, err)
		}
		qemu := f.PIDs()[0]
		b.awaitConsole(i.UID, "APIC: Switch to symmetric I/O mode")
		for begin := time.Now(); !strings.Contains(b.readConsole(i.UID), "smpboot: Max logical") && time.Since(begin) < 30*time.Second; {
			syscall.Kill(qemu, syscall.SIGSTOP)
			time.Sleep(110 * time.Millisecond)
			syscall.Kill(qemu, syscall.SIGCONT)
			time.Sleep(2 * time.Millisecond)
		}
		if strings.Contains(b.readConsole(i.UID), "APIC frequency too slow") {
			b.awaitConsole(i.UID, "tick 3 ")
			if n := strings.Count(b.readConsole(i.UID), "up name="); n > 2 || strings.Count(b.readConsole(i.UID), "Linux version") < 2 {
				t.Errorf("it was not reset, or too often: %s", b.readConsole(i.UID))
			}
			b.must(vmm.Kill, i, nil)
			b.awaitExit(i, vocab.Killed)
			return
		}
		b.must(vmm.Kill, i, nil)
	}
	t.Skip("no guest could be starved at the right moment")
}
