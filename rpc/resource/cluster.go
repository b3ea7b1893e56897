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

// Settings converts the settings of a cluster.
func Settings(s *logv1.Settings) *blixardv1.Settings {
	window := func(lease uint32) *durationpb.Duration {
		return durationpb.New(time.Duration(record.FenceWindow(s, lease)))
	}
	return &blixardv1.Settings{
		Renew: blixardv1.Milliseconds(s.GetRenewMs()), Lease: blixardv1.Milliseconds(s.GetLeaseMs()),
		LongLease: blixardv1.Milliseconds(s.GetLongLeaseMs()), KillTime: blixardv1.Milliseconds(s.GetKillMs()),
		ClockDriftPercent: float64(s.GetDriftPpm()) / 1e4, VcpuOvercommit: float64(s.GetVcpuOvercommitMilli()) / 1000,
		DiskOvercommit: float64(s.GetDiskOvercommitMilli()) / 1000, RequestMemory: blixardv1.Milliseconds(s.GetDedupeWindowMs()),
		MaxVmLease: blixardv1.Milliseconds(s.GetMaxVmLeaseMs()), BlockLan: proto.Bool(s.GetBlockLan()), UnprivilegedPortStart: s.GetUnprivilegedPortStart(),
		DefaultCopies: s.GetDefaultCopies(), CopyAbsence: blixardv1.Milliseconds(s.GetCopyAbsenceMs()), CatchUpBytesPerSecond: uint64(s.GetCatchUpMib()) * mib,
		ServerAbsence: blixardv1.Milliseconds(s.GetServerAbsenceMs()), VerifyInterval: blixardv1.Milliseconds(s.GetVerifyIntervalMs()),
		Level: s.GetLevel(), ReplaceTime: window(s.GetLeaseMs()), EndTime: window(max(s.GetLongLeaseMs(), s.GetLeaseMs())),
	}
}

// SettingsRecord converts the settings in a request.
func SettingsRecord(s *blixardv1.Settings) (*logv1.Settings, *logv1.Error) {
	out := &logv1.Settings{Level: s.GetLevel(), UnprivilegedPortStart: s.GetUnprivilegedPortStart(), DefaultCopies: s.GetDefaultCopies()}
	rate := s.GetCatchUpBytesPerSecond()
	out.CatchUpMib = uint32(rate / mib)
	if uint64(out.CatchUpMib)*mib != rate {
		return nil, text.Invalid("settings.catch_up_bytes_per_second", text.CatchUpRateInvalid, rate)
	}
	if s != nil {
		out.BlockLan = s.BlockLan
	}
	for _, f := range []struct {
		name  string
		given *durationpb.Duration
		to    *uint32
	}{
		{"renew", s.GetRenew(), &out.RenewMs}, {"lease", s.GetLease(), &out.LeaseMs}, {"long_lease", s.GetLongLease(), &out.LongLeaseMs},
		{"max_vm_lease", s.GetMaxVmLease(), &out.MaxVmLeaseMs}, {"copy_absence", s.GetCopyAbsence(), &out.CopyAbsenceMs},
		{"server_absence", s.GetServerAbsence(), &out.ServerAbsenceMs}, {"verify_interval", s.GetVerifyInterval(), &out.VerifyIntervalMs},
		{"kill_time", s.GetKillTime(), &out.KillMs}, {"request_memory", s.GetRequestMemory(), &out.DedupeWindowMs},
	} {
		if f.given == nil {
			continue
		}
		d := f.given.AsDuration()
		if !f.given.IsValid() || d%time.Millisecond != 0 || d <= 0 || d > math.MaxUint32*time.Millisecond {
			return nil, text.Invalid("settings."+f.name, text.DurationInvalid, d)
		}
		*f.to = uint32(d / time.Millisecond)
	}
	for _, f := range []struct {
		name  string
		given float64
		by    float64
		to    *uint32
	}{
		{"clock_drift_percent", s.GetClockDriftPercent(), 1e4, &out.DriftPpm}, {"vcpu_overcommit", s.GetVcpuOvercommit(), 1000, &out.VcpuOvercommitMilli},
		{"disk_overcommit", s.GetDiskOvercommit(), 1000, &out.DiskOvercommitMilli},
	} {
		if n := math.Round(f.given * f.by); n >= 0 && n <= math.MaxUint32 && (n > 0 || f.given == 0) {
			*f.to = uint32(n)
			continue
		}
		return nil, text.Invalid("settings."+f.name, text.FactorOutOfRange, f.given)
	}
	return out, nil
}

// Pins converts the pins of a cluster.
func Pins(p *logv1.Pins) *blixardv1.Pins {
	return &blixardv1.Pins{Nixpkgs: p.GetNixpkgs(), FlakeParts: p.GetFlakeParts(), Microvm: p.GetMicrovm(), Modules: p.GetModules(),
		Lock: p.GetLock()}
}

// PinsRecord converts the pins in a request.
func PinsRecord(p *blixardv1.Pins) *logv1.Pins {
	out := &logv1.Pins{Nixpkgs: p.GetNixpkgs(), FlakeParts: p.GetFlakeParts(), Microvm: p.GetMicrovm(), Modules: p.GetModules()}
	out.Lock = p.GetLock()
	return out
}

// DrainMove converts a move of a drain.
func DrainMove(m *logv1.DrainMove) *blixardv1.DrainMove {
	return &blixardv1.DrainMove{
		Vm: m.Vm, Step: blixardv1.DrainStep(m.Step), Node: m.From, Target: m.Node,
		Message: m.Message, AwaitedReplica: m.AwaitedReplica,
	}
}

// OrphanedDisk converts an orphaned disk.
func OrphanedDisk(d *logv1.OrphanedDisk) *blixardv1.OrphanedDisk {
	return &blixardv1.OrphanedDisk{
		Id: d.Id, Node: d.Node, Vm: d.Vm, VmUid: d.VmUid, Disk: d.Disk, Reason: d.Reason, OrphanTime: d.OrphanTime,
		UsedBytes: d.SizeBytes, Format: blixardv1.VolumeFormat(d.Format), SizeBytes: d.SizeMib * mib, Path: d.Path,
	}
}

// DiskData converts a part of a disk.
func DiskData(p *logv1.VolumeData) *blixardv1.DiskData {
	switch p := p.GetPart().(type) {
	case *logv1.VolumeData_Header:
		h := p.Header
		return &blixardv1.DiskData{Part: &blixardv1.DiskData_Header{Header: &blixardv1.DiskHeader{
			Format: blixardv1.VolumeFormat(h.Format), SizeBytes: h.SizeMib * mib, ContentBytes: h.Bytes, Path: h.Name}}}
	case *logv1.VolumeData_Chunk:
		return &blixardv1.DiskData{Part: &blixardv1.DiskData_Chunk{Chunk: &blixardv1.DiskChunk{Offset: p.Chunk.Offset, Data: p.Chunk.Data}}}
	case *logv1.VolumeData_End:
		return &blixardv1.DiskData{Part: &blixardv1.DiskData_End{End: &blixardv1.DiskEnd{ChunkCount: p.End.Chunks, Sha256: p.End.Sha256}}}
	}
	return nil
}

// DiskRecord converts a part of a disk in a request.
func DiskRecord(p *blixardv1.DiskData) (*logv1.VolumeData, *logv1.Error) {
	switch p := p.GetPart().(type) {
	case *blixardv1.DiskData_Header:
		h := p.Header
		if err := vmspec.CheckWholeMiB("data.header.size_bytes", h.SizeBytes); err != nil {
			return nil, err
		}
		return &logv1.VolumeData{Part: &logv1.VolumeData_Header{Header: &logv1.VolumeHeader{
			Format: logv1.VolumeFormat(h.Format), SizeMib: h.SizeBytes / mib, Bytes: h.ContentBytes, Name: h.Path}}}, nil
	case *blixardv1.DiskData_Chunk:
		return &logv1.VolumeData{Part: &logv1.VolumeData_Chunk{Chunk: &logv1.VolumeChunk{Offset: p.Chunk.Offset, Data: p.Chunk.Data}}}, nil
	case *blixardv1.DiskData_End:
		return &logv1.VolumeData{Part: &logv1.VolumeData_End{End: &logv1.VolumeEnd{Chunks: p.End.ChunkCount, Sha256: p.End.Sha256}}}, nil
	}
	return nil, text.Invalid("data", text.DiskDataMissing)
}
