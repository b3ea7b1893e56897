package blixardv1

import (
	"math"
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"
)

// A spec has bytes and durations, while the cluster and its hosts count MiB and milliseconds. The methods
// below convert without loss, because the cluster rejects a spec with fractions. As the generated getters do,
// they accept nil, and return 0 for a field that is not set.

// MiB is the unit of which memory and disks are multiples.
const MiB = 1 << 20

// MemoryMiB returns memory_bytes in MiB.
func (x *VMSpec) MemoryMiB() uint64 { return x.GetMemoryBytes() / MiB }

// MemoryMiB returns memory_bytes in MiB.
func (x *MicrovmConfig) MemoryMiB() uint64 { return x.GetMemoryBytes() / MiB }

// DiskMiB returns disk_bytes in MiB.
func (x *MicrovmConfig) DiskMiB() uint64 { return x.GetDiskBytes() / MiB }

// SizeMiB returns size_bytes in MiB.
func (x *MicrovmVolume) SizeMiB() uint64 { return x.GetSizeBytes() / MiB }

// IsShare reports whether the mount is a directory, and not an image.
func (x *MicrovmMount) IsShare() bool { return x.GetKind() != MountKind_MOUNT_KIND_IMAGE }

// SizeMiB returns size_bytes in MiB.
func (x *ContainerImage) SizeMiB() uint64 { return x.GetSizeBytes() / MiB }

// SizeMiB returns size_bytes in MiB.
func (x *Disk) SizeMiB() uint64 { return x.GetSizeBytes() / MiB }

// SizeMiB returns size_bytes in MiB.
func (x *NixosDisk) SizeMiB() uint64 { return x.GetSizeBytes() / MiB }

// LeaseMs returns lease in milliseconds.
func (x *VMSpec) LeaseMs() uint32 { return inMilliseconds(x.GetLease()) }

// StopGraceMs returns stop_grace in milliseconds.
func (x *VMSpec) StopGraceMs() uint32 { return inMilliseconds(x.GetStopGrace()) }

// StartPeriodMs returns start_period in milliseconds.
func (x *Health) StartPeriodMs() uint32 { return inMilliseconds(x.GetStartPeriod()) }

// IntervalMs returns interval in milliseconds.
func (x *Health) IntervalMs() uint32 { return inMilliseconds(x.GetInterval()) }

// TimeoutMs returns timeout in milliseconds.
func (x *Health) TimeoutMs() uint32 { return inMilliseconds(x.GetTimeout()) }

// StartIntervalMs returns start_interval in milliseconds.
func (x *Health) StartIntervalMs() uint32 { return inMilliseconds(x.GetStartInterval()) }

// inMilliseconds converts a duration, and returns the nearest value for one that does not fit.
func inMilliseconds(d *durationpb.Duration) uint32 {
	ms := max(d.AsDuration().Milliseconds(), 0)
	return uint32(min(ms, math.MaxUint32))
}

// Milliseconds returns a duration for a spec. For 0 it returns nil, which selects the default.
func Milliseconds(ms uint32) *durationpb.Duration {
	if ms == 0 {
		return nil
	}
	return &durationpb.Duration{Seconds: int64(ms / 1000), Nanos: int32(ms%1000) * 1e6}
}

// IsRoot reports whether the disk holds the root file system.
func (x *NixosDisk) IsRoot() bool { return x.GetMountPoint() == "/" }

// OnNetwork returns the kind of an interface on a network of the cluster.
func OnNetwork(name string) *Interface_Network { return &Interface_Network{Network: name} }

// IsOnNetwork reports whether the interface is on a network of the cluster, which is the default kind.
func (x *Interface) IsOnNetwork() bool { return !x.isOfNixos() }

func (x *Interface) isOfNixos() bool { return x.GetTap() != nil || x.GetUser() != nil }

// NetworkInterfaces returns the interfaces on networks of the cluster, which the host attaches at each start.
// The caller must not change the list.
func (x *VMSpec) NetworkInterfaces() []*Interface {
	all := x.GetInterfaces()
	if !slices.ContainsFunc(all, (*Interface).isOfNixos) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), (*Interface).isOfNixos)
}

// NixosInterfaces returns the tap and user interfaces, which are built into a NixOS system.
func (x *VMSpec) NixosInterfaces() (list []*Interface) {
	for _, i := range x.GetInterfaces() {
		if i.isOfNixos() {
			list = append(list, i)
		}
	}
	return list
}

// AttachedShares returns the shares that the host serves and attaches at each start. A NixOS system has none.
func (x *VMSpec) AttachedShares() []*Share {
	if x.GetNixos() != nil {
		return nil
	}
	return x.GetShares()
}

// NixosShares returns the shares that are built into a NixOS system, whose runner serves them.
func (x *VMSpec) NixosShares() []*Share {
	if x.GetNixos() == nil {
		return nil
	}
	return x.Shares
}
