package daemon

import (
	"testing"
	"time"

	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/executor"
)

func TestHistoryKeepsAnHourAndForgetsEndedVMs(t *testing.T) {
	var history statsHistory
	now := time.Unix(1e9, 0)
	measure := func(rounds int, usages ...executor.Usage) {
		for range rounds {
			now = now.Add(statsInterval)
			history.add(measurement{time: now, usages: usages})
		}
	}
	wantSamples := func(uid string, after time.Time, want int) {
		t.Helper()
		if got := len(history.read(uid, after).Samples); got != want {
			t.Errorf("%q has %d samples, want %d", uid, got, want)
		}
	}

	machine := executor.Usage{UID: machineUID}
	measure(4, machine, executor.Usage{UID: "1-1"})
	measure(1, machine)
	wantSamples("1-1", time.Time{}, 3)
	if history.cpuMillis("1-1") != nil {
		t.Error("an ended VM has a present use")
	}

	measure(hostapi.MaxSamples, machine)
	wantSamples("1-1", time.Time{}, 0)
	wantSamples(machineUID, time.Time{}, hostapi.MaxSamples)
	wantSamples(machineUID, now.Add(-statsInterval), 1)
}

func TestSampleHasRates(t *testing.T) {
	busy := executor.Usage{CPUSeconds: 5, ReadBytes: 10, Disks: true, DiskRead: 200, Sent: 30}
	for _, c := range []struct {
		name        string
		before, now executor.Usage
		want        sample
	}{
		{"the guest's disk counters", executor.Usage{Disks: true}, busy, sample{cpuMillis: 500, read: 20, sent: 3}},
		{"the hypervisor has missed a query", executor.Usage{}, busy, sample{cpuMillis: 500, read: 1, sent: 3}},
		{"a restart", busy, executor.Usage{Disks: true, MemoryBytes: 7}, sample{memoryBytes: 7}},
	} {
		if got := sampleBetween(c.before, c.now, 10*time.Second); got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
}
