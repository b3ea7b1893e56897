package vmspec

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Bounds of rate limits. A guest still boots with the minimums. The maximums fit the integer types
// of the kernel and the hypervisors.
const (
	minRate, maxRate   = 8 << 10, 1 << 40
	minBurst, maxBurst = 64 << 10, 1 << 30
	minDiskRate        = 64 << 10
	maxOps             = 1 << 32
)

func checkBandwidths(field string, w *blixardv1.Interface) *logv1.Error {
	for _, d := range []struct {
		name string
		b    *blixardv1.Bandwidth
	}{{"receive", w.GetReceive()}, {"send", w.GetSend()}} {
		if d.b == nil {
			continue
		}
		f := field + "." + d.name
		rate := d.b.GetBytesPerSecond()
		burst := d.b.GetBurstBytes()
		switch {
		case rate < minRate || rate > maxRate:
			return text.Invalid(f+".bytes_per_second", text.OutOfRange, rate, minRate, maxRate)
		case burst != 0 && (burst < minBurst || burst > maxBurst || burst > 60*rate):
			return text.Invalid(f+".burst_bytes", text.BurstOutOfRange, burst)
		}
	}
	return nil
}

func checkDiskLimit(field string, l *blixardv1.DiskLimit) *logv1.Error {
	if r := l.GetBytesPerSecond(); r != 0 && (r < minDiskRate || r > maxRate) {
		return text.Invalid(field+".limit.bytes_per_second", text.OutOfRange, r, minDiskRate, maxRate)
	}
	if n := l.GetOpsPerSecond(); n > maxOps {
		return text.Invalid(field+".limit.ops_per_second", text.OutOfRange, n, 0, maxOps)
	}
	return nil
}
