package daemon

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/executor"
)

const (
	statsInterval = time.Hour / hostapi.MaxSamples
	// machineUID stands for the machine among the uids of its VMs.
	machineUID = ""
)

// measurement has the counters of a machine and its running VMs at one time.
type measurement struct {
	time          time.Time
	machine       *blixardv1.NodeResources
	diskUsedBytes uint64
	usages        []executor.Usage // sorted by uid, so the machine is first
}

// statsRound has the samples between two measurements.
type statsRound struct {
	time          time.Time
	diskUsedBytes uint64
	samples       []sample // sorted by uid
}

// sample is a compact blixardv1.StatsSample. An hour of them needs 17 KiB.
type sample struct {
	uid                           string
	memoryBytes                   uint64
	cpuMillis                     uint32
	read, written, received, sent float32 // bytes per second
}

// statsHistory has the last hour of a node's figures. A VM that has ended leaves with its last round. The zero
// value is empty, and any goroutine may use it.
type statsHistory struct {
	mu     sync.Mutex
	last   measurement
	rounds []statsRound // the oldest first
}

// recordStats fills the history of a node until ctx ends.
func (d *daemon) recordStats(ctx context.Context, live *liveNode) {
	// The first sample comes early, so that a new node has figures to show.
	for delay := time.Second; ; delay = statsInterval {
		now := measureMachine(d.cfg.DataDir)
		if live.host != nil {
			now.usages = append(now.usages, live.host.Usage()...)
		}
		live.stats.add(now)

		if !ctxtime.Sleep(ctx, delay) {
			return
		}
	}
}

// add adds a sample for each uid that the previous measurement has too.
func (h *statsHistory) add(now measurement) {
	h.mu.Lock()
	defer h.mu.Unlock()

	round := statsRound{time: now.time, diskUsedBytes: now.diskUsedBytes, samples: make([]sample, 0, len(now.usages))}
	for _, usage := range now.usages {
		i, found := slices.BinarySearchFunc(h.last.usages, usage.UID, func(u executor.Usage, uid string) int { return strings.Compare(u.UID, uid) })
		if found {
			round.samples = append(round.samples, sampleBetween(h.last.usages[i], usage, now.time.Sub(h.last.time)))
		}
	}

	h.last = now
	if len(h.rounds) == hostapi.MaxSamples {
		h.rounds = slices.Delete(h.rounds, 0, 1)
	}
	h.rounds = append(h.rounds, round)
}

// sampleBetween returns the rates between two usages. A counter that has gone back, as after a restart, has the rate 0.
func sampleBetween(before, now executor.Usage, elapsed time.Duration) sample {
	rate := func(from, to uint64) float32 { return float32(float64(to-min(from, to)) / elapsed.Seconds()) }
	s := sample{
		uid:         now.UID,
		memoryBytes: now.MemoryBytes,
		cpuMillis:   uint32(1000 * max(now.CPUSeconds-before.CPUSeconds, 0) / elapsed.Seconds()),
		read:        rate(before.ReadBytes, now.ReadBytes),
		written:     rate(before.WrittenBytes, now.WrittenBytes),
		received:    rate(before.Received, now.Received),
		sent:        rate(before.Sent, now.Sent),
	}

	// The guest's own counters also cover the host's cache, and disks with a block server.
	if before.Disks && now.Disks {
		s.read = rate(before.DiskRead, now.DiskRead)
		s.written = rate(before.DiskWritten, now.DiskWritten)
	}
	return s
}

// read returns the samples of a VM or of machineUID after a time.
func (h *statsHistory) read(uid string, after time.Time) *blixardv1.StatsHistory {
	h.mu.Lock()
	defer h.mu.Unlock()

	out := &blixardv1.StatsHistory{Interval: durationpb.New(statsInterval)}
	if uid == machineUID {
		out.Machine = h.last.machine
	}
	for _, round := range h.rounds {
		if !round.time.After(after) {
			continue
		}
		if found := round.find(uid); found != nil {
			out.Samples = append(out.Samples, found)
		}
	}
	return out
}

// cpuMillis returns the use of a VM in the newest round, or nil.
func (h *statsHistory) cpuMillis(uid string) *uint32 {
	h.mu.Lock()
	defer h.mu.Unlock()

	if len(h.rounds) == 0 {
		return nil
	}
	if found := h.rounds[len(h.rounds)-1].find(uid); found != nil {
		return &found.CpuMillis
	}
	return nil
}

func (r statsRound) find(uid string) *blixardv1.StatsSample {
	i, found := slices.BinarySearchFunc(r.samples, uid, func(s sample, uid string) int { return strings.Compare(s.uid, uid) })
	if !found {
		return nil
	}

	s := r.samples[i]
	out := &blixardv1.StatsSample{
		Time:                          timestamppb.New(r.time),
		CpuMillis:                     s.cpuMillis,
		MemoryUsedBytes:               s.memoryBytes,
		DiskReadBytesPerSecond:        uint64(s.read),
		DiskWrittenBytesPerSecond:     uint64(s.written),
		NetworkReceivedBytesPerSecond: uint64(s.received),
		NetworkSentBytesPerSecond:     uint64(s.sent),
	}
	if uid == machineUID {
		out.DiskUsedBytes = r.diskUsedBytes
	}
	return out
}
