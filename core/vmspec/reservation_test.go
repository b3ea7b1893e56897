package vmspec

import (
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func growingImage(reservationBytes uint64) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{
		Source:                 &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: "nginx"}},
		MemoryBytes:            2 << 30,
		MemoryReservationBytes: reservationBytes,
	}
}

func TestReservationAboveMemoryIsRefused(t *testing.T) {
	if err := ValidateVM("a", growingImage(3<<30)); err.GetField() != "spec.memory_reservation_bytes" {
		t.Errorf("got %v", err)
	}
}

func TestPodReservesLessThanItsContainersAlone(t *testing.T) {
	unlimited := &blixardv1.Container{MemoryBytes: 2 << 30, MemoryReservationBytes: 128 << 20, Vcpus: 4, VcpuReservation: 1}
	aloneMiB := guestReservationMiB(growingImage(128 << 20))

	for _, count := range []int{2, 24} {
		containers := slices.Repeat([]*blixardv1.Container{unlimited}, count)
		pod := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Pod{Pod: &blixardv1.Pod{Containers: containers}}}
		sizePod(pod)

		if got := bootspec.ReservedMiB(pod); got >= uint64(count)*aloneMiB || got < uint64(count)*128 {
			t.Errorf("%d containers reserve %d MiB, and one alone %d MiB", count, got, aloneMiB)
		}
		if got := pod.MemoryMiB(); got < 4096 || got > 8192 {
			t.Errorf("%d containers have %d MiB", count, got)
		}
		if got := bootspec.ReservedVCPUs(pod); got != 1 {
			t.Errorf("%d containers reserve %d vCPUs", count, got)
		}
	}
}

func TestProposedReservationEndsTheExcess(t *testing.T) {
	excessWith := func(reservationBytes, usedMiB uint64) *blixardv1.MemoryExcess {
		written := growingImage(reservationBytes)
		if err := ValidateVM("a", written); err != nil {
			t.Fatal(err)
		}
		spec := WithImage(written, nil, nil, nil)
		return MemoryExcess(&logv1.VM{
			WrittenSpec: written,
			Spec:        spec,
			Placement:   &logv1.Placement{MemoryMib: bootspec.ReservedMiB(spec), GrowthMib: bootspec.GrowthMiB(spec)},
			Status:      &logv1.VMStatus{SustainedMemoryMib: usedMiB},
		})
	}

	for _, usedMiB := range []uint64{288, 1024, 2400} {
		excess := excessWith(128<<20, usedMiB)
		if excess == nil || excessWith(excess.ProposedBytes, usedMiB) != nil {
			t.Errorf("a use of %d MiB gives %v", usedMiB, excess)
		}
	}
}
