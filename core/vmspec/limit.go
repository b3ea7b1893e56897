package vmspec

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Bounds of rate limits. A guest still boots with the minimums. The maximums fit the integer types
// of the kernel and the hypervisors.
const (
	minRate         = 8 << 10
	maxRate         = 1 << 40
	minBurst        = 64 << 10
	maxBurst        = 1 << 30
	maxBurstSeconds = 60
	minDiskRate     = 64 << 10
	maxOps          = 1 << 32
)

func checkBandwidths(field string, iface *blixardv1.Interface) *logv1.Error {
	if err := checkBandwidth(field, "receive", iface.GetReceive()); err != nil {
		return err
	}
	return checkBandwidth(field, "send", iface.GetSend())
}

// checkBandwidth checks the limit for one direction of the interface at field. The limit may be nil.
func checkBandwidth(field, direction string, limit *blixardv1.Bandwidth) *logv1.Error {
	if limit == nil {
		return nil
	}

	field += "." + direction
	rate := limit.BytesPerSecond
	if rate < minRate || rate > maxRate {
		return text.Invalid(field+".bytes_per_second", text.OutOfRange, rate, minRate, maxRate)
	}
	largestBurst := min(maxBurst, maxBurstSeconds*rate)
	if isSetOutside(limit.BurstBytes, minBurst, largestBurst) {
		return text.Invalid(field+".burst_bytes", text.BurstOutOfRange, limit.BurstBytes)
	}
	return nil
}

func checkDiskLimit(field string, limit *blixardv1.DiskLimit) *logv1.Error {
	if rate := limit.GetBytesPerSecond(); isSetOutside(rate, minDiskRate, maxRate) {
		return text.Invalid(field+".limit.bytes_per_second", text.OutOfRange, rate, minDiskRate, maxRate)
	}
	if n := limit.GetOpsPerSecond(); n > maxOps {
		return text.Invalid(field+".limit.ops_per_second", text.OutOfRange, n, 0, maxOps)
	}
	return nil
}
