// Package tsc measures the frequency of this machine's time stamp counter.
//
// The only clock of an emulated guest (QEMU's TCG) is the host's counter. By default, the guest
// calibrates it against an emulated timer, which never finishes on a busy host. So the host passes
// the frequency as tsc_early_khz=. The guest never corrects that value: an error of 6% makes its
// clock 6% wrong.
//
// A guest under KVM has better clocks, and must not get the parameter.
package tsc

import (
	"errors"
	"math"
	"time"
)

// ErrUnknown means that the counter could not be measured.
var ErrUnknown = errors.New("this machine has no time stamp counter with a constant rate")

// KHz measures the frequency for about 30 ms, to about 0.1%. The error comes from preemption between
// reading the two clocks, so the tightest of several readings is used.
func KHz() (int, error) {
	begin, ok := sampleClocks()
	if !ok {
		return 0, ErrUnknown
	}
	time.Sleep(30 * time.Millisecond)
	end, _ := sampleClocks()

	elapsed := end.at.Sub(begin.at)
	if elapsed <= 0 || end.ticks <= begin.ticks {
		return 0, ErrUnknown
	}

	khz := float64(end.ticks-begin.ticks) / elapsed.Seconds() / 1000
	const (
		minKHz = 100_000    // 100 MHz
		maxKHz = 20_000_000 // 20 GHz
	)
	if khz < minKHz || khz > maxKHz {
		return 0, ErrUnknown
	}
	return int(khz + 0.5), nil
}

// sample is one instant on both clocks.
type sample struct {
	at    time.Time
	ticks uint64
}

// sampleClocks reads both clocks as close together as it can.
func sampleClocks() (best sample, ok bool) {
	closest := time.Duration(math.MaxInt64)
	for range 50 {
		before := time.Now()
		ticks := read()
		after := time.Now()

		gap := after.Sub(before)
		if ticks != 0 && gap < closest {
			closest = gap
			best = sample{at: before.Add(gap / 2), ticks: ticks}
			ok = true
		}
	}
	return best, ok
}
