package executor

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/meminfo"
	"github.com/blixard/blixard/vmm/procfile"
)

// This file passes the decisions of vmm/memory.go to the kernel.

// memoryLimitInterval is how often the limit of all VMs follows the other programs of the machine.
const memoryLimitInterval = time.Second

// memoryLimiter keeps the limit of all VMs up to date, and the scores that depend on it.
type memoryLimiter struct {
	h                       *Host
	machineMiB, capacityMiB uint64
	mayLowerScores          bool

	mu sync.Mutex
	// scored is the measurement for which the VMs have their scores. It is nil before the first update.
	scored       *vmm.HostMemory
	reservations []reservation
}

// reservation is that of one instance.
type reservation struct {
	uid     string
	mib     uint64
	mayGrow bool
	watched context.Context // ends with the instance
}

// setUpMemoryLimiter sets h.memory, if the host has the controller for that.
func (h *Host) setUpMemoryLimiter() error {
	if !bootspec.Overcommits(h.facts) {
		return nil
	}
	machine, err := meminfo.Read()
	if err != nil {
		return err
	}

	lockOwnCode()
	h.memory = &memoryLimiter{h: h, machineMiB: machine.TotalBytes >> 20, capacityMiB: h.facts.Capacity.MemoryMib, mayLowerScores: mayLowerScores()}
	return nil
}

// mayLowerScores reports whether this process has CAP_SYS_RESOURCE, which a negative oom_score_adj requires.
func mayLowerScores() bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	isCapable := err == nil && sets[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0

	// Only the capability in the initial user namespace counts, which maps all ids.
	ids, err := os.ReadFile("/proc/self/uid_map")
	isInContainer := err == nil && !strings.Contains(string(ids), "4294967295")
	return isCapable && !isInContainer
}

// unprivilegedScore shifts an oom_score_adj of -999 to 0 into the range that needs no capability.
func unprivilegedScore(adj int) int {
	// systemd gives each user's services this minimum (user@.service), and the kernel refuses a lower value.
	const lowest = 100
	return max(1000+adj, lowest)
}

// run updates the limit until the host is closed. Adopted VMs keep the limit of the previous daemon until the first update.
func (l *memoryLimiter) run() {
	var limitMiB, previousOthersMiB uint64
	l.h.runEvery(memoryLimitInterval, func() {
		// The pages of a VM that is just ending are neither its own nor free, so one high measurement kills nothing.
		othersMiB := l.measureOthersMiB()
		confirmedMiB := min(othersMiB, previousOthersMiB)
		previousOthersMiB = othersMiB

		// The scores come first, because a lower limit may kill at once.
		nextMiB := l.rescore(confirmedMiB)
		if nextMiB != limitMiB {
			limitMiB = nextMiB
			l.h.warnIfError("failed to limit the memory of all VMs", l.h.cgroups.LimitMemory(limitMiB<<20))
		}
	})
}

// measureOthersMiB returns vmm.HostMemory.OthersMiB, or 0 if that is unknown.
func (l *memoryLimiter) measureOthersMiB() uint64 {
	// The memory of a VM that grows or ends between two readings must not count for other programs.
	beforeBytes := l.h.cgroups.ResidentBytes()
	machine, err := meminfo.Read()
	if err != nil {
		return 0
	}
	freeMiB := machine.AvailableBytes >> 20
	vmsMiB := max(beforeBytes, l.h.cgroups.ResidentBytes()) >> 20
	return l.machineMiB - min(freeMiB+vmsMiB, l.machineMiB)
}

// rescore returns the next limit, and gives all VMs their scores for it.
func (l *memoryLimiter) rescore(othersMiB uint64) (limitMiB uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	memory := vmm.HostMemory{MachineMiB: l.machineMiB, CapacityMiB: l.capacityMiB, OthersMiB: othersMiB}
	l.reservations = slices.DeleteFunc(l.reservations, func(r reservation) bool { return r.watched.Err() != nil })
	for _, r := range l.reservations {
		memory.ReservedMiB += r.mib
		if !r.mayGrow {
			memory.WholeVMs++
		}
	}

	previous := l.scored
	l.scored = &memory
	for _, r := range l.reservations {
		if previous == nil || previous.OOMScoreAdj(r.mib, r.mayGrow) != memory.OOMScoreAdj(r.mib, r.mayGrow) {
			l.setScore(r)
		}
	}
	return memory.LimitMiB()
}

// track adds or replaces the reservation of a VM, and sets the score of its present processes.
func (l *memoryLimiter) track(r reservation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reservations = slices.DeleteFunc(l.reservations, func(old reservation) bool { return old.uid == r.uid })
	l.reservations = append(l.reservations, r)
	l.setScore(r)
}

// setScore requires l.mu.
func (l *memoryLimiter) setScore(r reservation) {
	if l.scored == nil {
		return
	}

	adj := l.scored.OOMScoreAdj(r.mib, r.mayGrow)
	if !l.mayLowerScores {
		adj = unprivilegedScore(adj)
	}
	l.h.warnIfError("failed to set the score of a VM for the OOM killer", l.h.cgroups.SetOOMScoreAdj(r.uid, adj))
}

// lockOwnCode keeps each page of this program in memory from its first use, so that the daemon also renews its lease on
// a machine that other programs have filled. Without the right to do so, the kernel may evict them.
func lockOwnCode() {
	const onFault = 1 // MLOCK_ONFAULT
	program, err := os.Executable()
	if err != nil {
		return
	}

	for _, mapping := range procfile.ReadMappings("/proc/self/maps") {
		if mapping.Path == program {
			_, _, _ = unix.Syscall(unix.SYS_MLOCK2, mapping.Begin, mapping.End-mapping.Begin, onFault)
		}
	}
}

// watchMemory enforces the reservation of an instance, and reports its sustained use until ctx ends.
func (v *vm) watchMemory(ctx context.Context) {
	v.sustainedMiB = 0
	if v.h.memory == nil {
		return
	}

	v.reservation = reservation{uid: v.uid, mib: v.h.cgroups.ReservedBytes(v.uid) >> 20, mayGrow: v.mayGrow(), watched: ctx}
	v.trackReservation()
	if !v.mayGrow() {
		return
	}

	var use vmm.SustainedUse
	takeSample := func() {
		if ctx.Err() != nil {
			return
		}

		sustainedMiB := use.Add(v.h.cgroups.MemoryBytes(v.uid)>>20, v.rec.ReservedMiB)
		if sustainedMiB != v.sustainedMiB {
			v.sustainedMiB = sustainedMiB
			v.sendReport()
		}
	}
	v.h.workers.Go(func() {
		for ctxtime.Sleep(ctx, time.Duration(vmm.MemorySampleInterval)) {
			v.q.push(takeSample)
		}
	})
}

// mayGrow reports whether the newest instance can use more memory than this host keeps for it.
func (v *vm) mayGrow() bool { return v.rec.ReservedMiB != 0 && v.h.memory != nil }

func (v *vm) trackReservation() {
	if v.reservation.watched != nil {
		v.h.memory.track(v.reservation)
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
			"reserve more (mem_reservation, or vm update --now --memory-reservation)", v.rec.ReservedMiB)
	default:
		exit.Message = "the host ran short of memory: leave more for hypervisors and other programs (serve --memory)"
	}
	return exit
}
