package vmview

import (
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// RatePerSecond returns the increase of a counter per second, or 0 if a restart between the samples
// has reset the counter.
func RatePerSecond(old, now *blixardv1.VMStats, counter func(*blixardv1.VMStats) uint64) float64 {
	if old == nil {
		return 0
	}

	elapsed := now.GetClock().AsDuration() - old.GetClock().AsDuration()
	if counter(now) < counter(old) || elapsed <= 0 {
		return 0
	}
	return float64(counter(now)-counter(old)) / elapsed.Seconds()
}

// CPUNanoseconds returns the CPU time of a VM as a counter for RatePerSecond.
func CPUNanoseconds(v *blixardv1.VMStats) uint64 { return uint64(v.GetCpuTime().AsDuration()) }
