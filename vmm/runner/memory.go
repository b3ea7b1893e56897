package runner

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file passes the decisions of vmm/memory.go to the kernel.

// limitMemory sets the limit of all VMs together, if the host has the controller for that.
func (h *Host) limitMemory() error {
	if !bootspec.Overcommits(h.facts) {
		return nil
	}
	machineMiB, err := memoryMiB()
	if err != nil {
		return err
	}

	h.memoryLimitMiB = vmm.MemoryLimitMiB(machineMiB, h.facts.Capacity.MemoryMib)
	if err := h.cgroups.LimitMemory(h.memoryLimitMiB << 20); err != nil {
		return fmt.Errorf("limit the memory of all VMs: %w", err)
	}
	return nil
}

// swapMiB returns the swap space that the OOM killer adds to the limit of a cgroup.
func swapMiB() uint64 {
	if swappiness, _ := os.ReadFile("/proc/sys/vm/swappiness"); string(swappiness) == "0\n" {
		return 0
	}

	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // fails only for a bad address
	return info.Totalswap * uint64(info.Unit) >> 20
}

// watchMemory ranks an instance that may grow for the OOM killer, and reports its sustained use until ctx ends.
func (v *vm) watchMemory(ctx context.Context) {
	v.sustainedMiB = 0
	v.rankForOOMKiller()
	if !v.mayGrow() {
		return
	}

	var use vmm.SustainedUse
	takeSample := func() {
		if ctx.Err() != nil {
			return
		}
		v.rankForOOMKiller() // the swap space may have changed

		sustainedMiB := use.Add(v.h.cgroups.MemoryBytes(v.uid)>>20, v.rec.ReservedMiB)
		if sustainedMiB != v.sustainedMiB {
			v.sustainedMiB = sustainedMiB
			v.sendReport()
		}
	}
	v.h.workers.Go(func() {
		for sleep(ctx, time.Duration(vmm.MemorySampleInterval)) {
			v.q.push(takeSample)
		}
	})
}

// mayGrow reports whether the newest instance can use more memory than this host keeps for it.
func (v *vm) mayGrow() bool { return v.rec.ReservedMiB != 0 && v.h.memoryLimitMiB != 0 }

// rankForOOMKiller gives the processes of an instance that may grow the score of its reservation.
func (v *vm) rankForOOMKiller() {
	if v.mayGrow() {
		adj := vmm.OOMScoreAdj(v.rec.ReservedMiB, v.h.memoryLimitMiB+swapMiB())
		v.h.warnIfError("failed to rank a VM for the OOM killer", v.h.cgroups.SetOOMScoreAdj(v.uid, adj))
	}
}

// wasOOMKilled reports whether the kernel killed the newest attempt for lack of memory.
func (v *vm) wasOOMKilled() bool { return v.h.cgroups != nil && v.h.cgroups.WasOOMKilled(v.uid) }

// explainOOMKill returns the exit of an attempt for which wasOOMKilled holds.
func (v *vm) explainOOMKill() *vmm.Exit {
	exit := &vmm.Exit{Code: killedExitCode, Reason: vocab.Displaced}
	switch {
	case v.h.cgroups.HasExceededLimit(v.uid):
		exit.Reason = vocab.Starved
		exit.Message = "the VM used more memory than the limit for its spec and its hypervisor (memory.max of its cgroup), " +
			"and was ended: use more memory (vm update --memory)"
	case v.mayGrow():
		exit.Message = fmt.Sprintf("the host ran short of memory, and the VM was furthest above its reservation of %d MiB: "+
			"reserve more (mem_reservation, or vm update --memory-reservation)", v.rec.ReservedMiB)
	default:
		exit.Message = "the host ran short of memory: leave more for hypervisors and other programs (serve --memory)"
	}
	return exit
}
