package vmspec

import (
	"fmt"
	"math"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// checkUnits checks that the sizes of a spec are whole MiB, and its durations whole milliseconds. It runs before
// the checks of ranges, which would otherwise see rounded values.
func checkUnits(s *blixardv1.VMSpec) *logv1.Error {
	config := s.GetFlake().GetConfig()
	return firstError(
		CheckWholeMiB("spec.memory_bytes", s.MemoryBytes),
		CheckWholeMiB("spec.memory_reservation_bytes", s.MemoryReservationBytes),
		CheckWholeMiB("spec.image.size_bytes", s.GetImage().GetSizeBytes()),
		checkSizeUnits("spec.boot.disks", s.GetBoot().GetDisks()),
		checkSizeUnits("spec.nixos.disks", s.GetNixos().GetDisks()),
		CheckWholeMiB("spec.flake.config.memory_bytes", config.GetMemoryBytes()),
		CheckWholeMiB("spec.flake.config.disk_bytes", config.GetDiskBytes()),
		checkSizeUnits("spec.flake.config.volumes", config.GetVolumes()),
		checkDuration("spec.lease", s.Lease),
		checkDuration("spec.stop_grace", s.StopGrace),
		checkHealthUnits("spec.health", s.Health),
	)
}

// CheckWholeMiB checks that a size is a multiple of 1 MiB.
func CheckWholeMiB(field string, bytes uint64) *logv1.Error {
	if bytes%blixardv1.MiB != 0 {
		return text.Invalid(field, text.NotWholeMiB, bytes, Mebibytes(bytes))
	}
	return nil
}

func checkSizeUnits[D interface{ GetSizeBytes() uint64 }](field string, disks []D) *logv1.Error {
	for i, d := range disks {
		if err := CheckWholeMiB(field, d.GetSizeBytes()); err != nil {
			err.Field = fmt.Sprintf("%s[%d].size_bytes", field, i)
			return err
		}
	}
	return nil
}

func checkHealthUnits(field string, h *blixardv1.Health) *logv1.Error {
	if h == nil {
		return nil
	}
	return firstError(
		checkDuration(field+".start_period", h.StartPeriod),
		checkDuration(field+".interval", h.Interval),
		checkDuration(field+".timeout", h.Timeout),
		checkDuration(field+".start_interval", h.StartInterval),
	)
}

func checkDuration(field string, d *durationpb.Duration) *logv1.Error {
	if d == nil {
		return nil
	}

	ms := d.AsDuration().Milliseconds()
	isWhole := d.IsValid() && d.Nanos%1e6 == 0
	if !isWhole || ms < 0 || ms > math.MaxUint32 {
		return text.Invalid(field, text.DurationInvalid, d.AsDuration().String())
	}

	// All code that reads milliseconds takes 0 for the default.
	if ms == 0 {
		return text.Invalid(field, text.DurationZero)
	}
	return nil
}

func durationOutOfRange(field string, ms, low, high uint32) *logv1.Error {
	return text.Invalid(field, text.DurationOutOfRange, text.Millis(ms), text.Millis(low), text.Millis(high))
}

// Mebibytes converts bytes to MiB, rounding up without overflow.
func Mebibytes(bytes uint64) uint64 {
	const roundUp = blixardv1.MiB - 1
	if bytes > math.MaxUint64-roundUp {
		return bytes / blixardv1.MiB
	}
	return (bytes + roundUp) / blixardv1.MiB
}
