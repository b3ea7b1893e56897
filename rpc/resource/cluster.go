package resource

import (
	"math"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// DefaultSettings returns the settings of a cluster whose operator has changed none.
func DefaultSettings() *blixardv1.Settings { return Settings(record.DefaultSettings()) }

// IsTokenOfNode reports whether a node or one of its local users has created a token.
func IsTokenOfNode(t *blixardv1.Token, node string) bool {
	return cluster.ActsAtNode(t.GetCreator(), node)
}

// HypervisorName returns the name of a hypervisor as its makers write it.
func HypervisorName(h blixardv1.Hypervisor) string { return hypervisor.NameOf(h) }

// Records store fractions as whole numbers, in these units.
const (
	ppmPerPercent = 1e4
	milliPerUnit  = 1000
)

// Settings converts the settings of a cluster.
func Settings(s *logv1.Settings) *blixardv1.Settings {
	window := func(leaseMs uint32) *durationpb.Duration {
		return durationpb.New(time.Duration(record.FenceWindow(s, leaseMs)))
	}
	return &blixardv1.Settings{
		Renew:                 blixardv1.Milliseconds(s.GetRenewMs()),
		Lease:                 blixardv1.Milliseconds(s.GetLeaseMs()),
		LongLease:             blixardv1.Milliseconds(s.GetLongLeaseMs()),
		KillTime:              blixardv1.Milliseconds(s.GetKillMs()),
		ClockDriftPercent:     float64(s.GetDriftPpm()) / ppmPerPercent,
		VcpuOvercommit:        float64(s.GetVcpuOvercommitMilli()) / milliPerUnit,
		DiskOvercommit:        float64(s.GetDiskOvercommitMilli()) / milliPerUnit,
		RequestRetention:      blixardv1.Milliseconds(s.GetDedupeWindowMs()),
		MaxVmLease:            blixardv1.Milliseconds(s.GetMaxVmLeaseMs()),
		BlockLan:              proto.Bool(s.GetBlockLan()),
		UnprivilegedPortStart: s.GetUnprivilegedPortStart(),
		DefaultCopies:         s.GetDefaultCopies(),
		CopyAbsence:           blixardv1.Milliseconds(s.GetCopyAbsenceMs()),
		CatchUpBytesPerSecond: uint64(s.GetCatchUpMib()) * mib,
		ServerAbsence:         blixardv1.Milliseconds(s.GetServerAbsenceMs()),
		VerifyInterval:        blixardv1.Milliseconds(s.GetVerifyIntervalMs()),
		TrashRequested:        blixardv1.Milliseconds(s.GetTrashRequestedMs()),
		TrashInferred:         blixardv1.Milliseconds(s.GetTrashInferredMs()),
		ImageRetention:        blixardv1.Milliseconds(s.GetImageRetentionMs()),
		ClusterVersion:        s.GetClusterVersion(),
		FailoverDelay:         window(s.GetLeaseMs()),
		LongLeaseDelay:        window(max(s.GetLongLeaseMs(), s.GetLeaseMs())),
	}
}

// SettingsRecord converts the settings in a request.
func SettingsRecord(s *blixardv1.Settings) (*logv1.Settings, *logv1.Error) {
	out := &logv1.Settings{
		ClusterVersion:        s.GetClusterVersion(),
		UnprivilegedPortStart: s.GetUnprivilegedPortStart(),
		DefaultCopies:         s.GetDefaultCopies(),
	}
	if s != nil {
		out.BlockLan = s.BlockLan
	}

	// The conversion is exact only for whole MiB that fit into the field.
	rate := s.GetCatchUpBytesPerSecond()
	out.CatchUpMib = uint32(rate / mib)
	if uint64(out.CatchUpMib)*mib != rate {
		return nil, text.Invalid("settings.catch_up_bytes_per_second", text.CatchUpRateInvalid, rate)
	}

	if err := setDurations(out, s); err != nil {
		return nil, err
	}
	if err := setFactors(out, s); err != nil {
		return nil, err
	}
	return out, nil
}

// setDurations converts the durations of a request to milliseconds.
func setDurations(out *logv1.Settings, s *blixardv1.Settings) *logv1.Error {
	fields := []struct {
		name  string
		given *durationpb.Duration
		to    *uint32
	}{
		{"renew", s.GetRenew(), &out.RenewMs},
		{"lease", s.GetLease(), &out.LeaseMs},
		{"long_lease", s.GetLongLease(), &out.LongLeaseMs},
		{"max_vm_lease", s.GetMaxVmLease(), &out.MaxVmLeaseMs},
		{"copy_absence", s.GetCopyAbsence(), &out.CopyAbsenceMs},
		{"server_absence", s.GetServerAbsence(), &out.ServerAbsenceMs},
		{"verify_interval", s.GetVerifyInterval(), &out.VerifyIntervalMs},
		{"trash_requested", s.GetTrashRequested(), &out.TrashRequestedMs},
		{"trash_inferred", s.GetTrashInferred(), &out.TrashInferredMs},
		{"image_retention", s.GetImageRetention(), &out.ImageRetentionMs},
		{"kill_time", s.GetKillTime(), &out.KillMs},
		{"request_retention", s.GetRequestRetention(), &out.DedupeWindowMs},
	}

	for _, field := range fields {
		if field.given == nil {
			continue
		}
		duration := field.given.AsDuration()
		isWholeMs := field.given.IsValid() && duration%time.Millisecond == 0
		isInRange := duration > 0 && duration <= math.MaxUint32*time.Millisecond
		if !isWholeMs || !isInRange {
			return text.Invalid("settings."+field.name, text.DurationInvalid, duration)
		}
		*field.to = uint32(duration / time.Millisecond)
	}
	return nil
}

// setFactors converts the fractions of a request to whole numbers.
func setFactors(out *logv1.Settings, s *blixardv1.Settings) *logv1.Error {
	fields := []struct {
		name  string
		given float64
		scale float64
		to    *uint32
	}{
		{"clock_drift_percent", s.GetClockDriftPercent(), ppmPerPercent, &out.DriftPpm},
		{"vcpu_overcommit", s.GetVcpuOvercommit(), milliPerUnit, &out.VcpuOvercommitMilli},
		{"disk_overcommit", s.GetDiskOvercommit(), milliPerUnit, &out.DiskOvercommitMilli},
	}

	for _, field := range fields {
		if field.given == 0 {
			continue
		}

		// 0 means that a field is not set, so no other value may be rounded to it.
		scaled := math.Round(field.given * field.scale)
		isInRange := scaled > 0 && scaled <= math.MaxUint32 // false for NaN
		if !isInRange {
			return text.Invalid("settings."+field.name, text.FactorOutOfRange, field.given)
		}
		*field.to = uint32(scaled)
	}
	return nil
}

// Pins converts the pins of a cluster.
func Pins(p *logv1.Pins) *blixardv1.Pins {
	return &blixardv1.Pins{
		Nixpkgs:    p.GetNixpkgs(),
		FlakeParts: p.GetFlakeParts(),
		Microvm:    p.GetMicrovm(),
		Modules:    p.GetModules(),
		Lock:       p.GetLock(),
	}
}

// PinsRecord converts the pins in a request.
func PinsRecord(p *blixardv1.Pins) *logv1.Pins {
	return &logv1.Pins{
		Nixpkgs:    p.GetNixpkgs(),
		FlakeParts: p.GetFlakeParts(),
		Microvm:    p.GetMicrovm(),
		Modules:    p.GetModules(),
		Lock:       p.GetLock(),
	}
}

// DrainMove converts a move of a drain.
func DrainMove(m *logv1.DrainMove) *blixardv1.DrainMove {
	return &blixardv1.DrainMove{
		Vm:             m.Vm,
		Step:           blixardv1.DrainStep(m.Step),
		Node:           m.From,
		Target:         m.Node,
		Message:        m.Message,
		AwaitedReplica: m.AwaitedReplica,
		NeedsRestart:   m.NeedsRestart,
	}
}

// OrphanedDisk converts an orphaned disk.
func OrphanedDisk(d *logv1.OrphanedDisk) *blixardv1.OrphanedDisk {
	return &blixardv1.OrphanedDisk{
		Id:         d.Id,
		Node:       d.Node,
		Vm:         d.Vm,
		VmUid:      d.VmUid,
		Disk:       d.Disk,
		Reason:     d.Reason,
		OrphanTime: d.OrphanTime,
		ExpireTime: d.ExpireTime,
		Directory:  d.Directory,
		Outdated:   d.Outdated,
		UsedBytes:  d.SizeBytes,
		Format:     blixardv1.VolumeFormat(d.Format),
		SizeBytes:  d.SizeMib * mib,
		Path:       d.Path,
	}
}

// DiskData converts a part of a disk.
func DiskData(p *logv1.VolumeData) *blixardv1.DiskData {
	switch p := p.GetPart().(type) {
	case *logv1.VolumeData_Header:
		header := &blixardv1.DiskHeader{
			Format:       blixardv1.VolumeFormat(p.Header.Format),
			SizeBytes:    p.Header.SizeMib * mib,
			ContentBytes: p.Header.Bytes,
		}
		return &blixardv1.DiskData{Part: &blixardv1.DiskData_Header{Header: header}}
	case *logv1.VolumeData_Chunk:
		chunk := &blixardv1.DiskChunk{Offset: p.Chunk.Offset, Data: p.Chunk.Data}
		return &blixardv1.DiskData{Part: &blixardv1.DiskData_Chunk{Chunk: chunk}}
	case *logv1.VolumeData_End:
		end := &blixardv1.DiskEnd{ChunkCount: p.End.Chunks, Sha256: p.End.Sha256}
		return &blixardv1.DiskData{Part: &blixardv1.DiskData_End{End: end}}
	}
	return nil
}

// DiskRecord converts a part of a disk in a request.
func DiskRecord(p *blixardv1.DiskData) (*logv1.VolumeData, *logv1.Error) {
	switch p := p.GetPart().(type) {
	case *blixardv1.DiskData_Header:
		if err := vmspec.CheckWholeMiB("data.header.size_bytes", p.Header.SizeBytes); err != nil {
			return nil, err
		}
		header := &logv1.VolumeHeader{
			Format:  logv1.VolumeFormat(p.Header.Format),
			SizeMib: p.Header.SizeBytes / mib,
			Bytes:   p.Header.ContentBytes,
		}
		return &logv1.VolumeData{Part: &logv1.VolumeData_Header{Header: header}}, nil
	case *blixardv1.DiskData_Chunk:
		chunk := &logv1.VolumeChunk{Offset: p.Chunk.Offset, Data: p.Chunk.Data}
		return &logv1.VolumeData{Part: &logv1.VolumeData_Chunk{Chunk: chunk}}, nil
	case *blixardv1.DiskData_End:
		end := &logv1.VolumeEnd{Chunks: p.End.ChunkCount, Sha256: p.End.Sha256}
		return &logv1.VolumeData{Part: &logv1.VolumeData_End{End: end}}, nil
	}
	return nil, text.Invalid("data", text.DiskDataMissing)
}
