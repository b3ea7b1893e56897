package backup_test

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	corebackup "github.com/blixard/blixard/core/backup"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/rpctest"
)

func nixosSpec() *blixardv1.VMSpec {
	return &blixardv1.VMSpec{
		Source:     &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}},
		Interfaces: []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}},
	}
}

// newSystemScene adds the NixOS VM web, whose host has built rpctest.StorePath. A module has added the shares.
func newSystemScene(t *testing.T, shares ...string) *saveScene {
	s := newSaveScene(t)
	s.host.system = strings.Repeat("a system ", 100_000)
	s.apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: nixosSpec()}}})

	vm := s.world.State.VM("web")
	host := s.world.State.Node(vm.Placement.NodeId)
	built := &logv1.Observation{
		Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Sequence: 1, Attempt: 1, Phase: logv1.Phase_PHASE_RUNNING,
		SpecGeneration: 1, BuiltGeneration: 1, AssignmentRevision: vm.AssignmentRevision,
		Lease: vm.Placement.TargetLease, LeaseMs: vm.Placement.TargetLeaseMs, Runner: &logv1.Runner{StorePath: rpctest.StorePath, HostShares: shares},
	}
	report := &logv1.HostReportOp{NodeId: host.Id, BootId: host.Host.BootId, Epoch: host.Host.Epoch, Observations: []*logv1.Observation{built}}
	s.apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
	return s
}

// webTask saves web, as if it had the volume data.
func (s *saveScene) webTask() corebackup.Task {
	vm := s.world.State.VM("web")
	return corebackup.Task{Subject: corebackup.Subject{Kind: corebackup.KindVM, Name: "web", UID: vm.Uid, VM: vm, Volumes: s.volumeTask().Volumes}}
}

func (s *saveScene) updateWeb(change func(*blixardv1.VMSpec)) {
	spec := nixosSpec()
	change(spec)
	s.apply(&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "web", Spec: spec}}})
}

func (s *saveScene) list() *repository.Listing {
	s.t.Helper()
	listing, err := s.Repository.List(s.t.Context())
	s.must(err)
	return listing
}

func (s *saveScene) readSystem(saved *logv1.SavedSystem) (string, error) {
	reader, err := s.Repository.OpenSystem(s.t.Context(), saved, func(uint64) {})
	if err != nil {
		return "", err
	}
	defer reader.Close()
	content, err := io.ReadAll(reader)
	return string(content), err
}

func holdsLock() error { return nil }

func TestSystemIsStoredOnceAndPrunedWithItsLastBackup(t *testing.T) {
	s := newSystemScene(t)
	ofVM := s.save(s.webTask()).BackupId
	ofCluster := s.save(corebackup.Task{Subject: corebackup.Subject{Kind: corebackup.KindCluster}}).BackupId
	if s.host.exports != 1 {
		t.Errorf("two backups have read the system %d times", s.host.exports)
	}

	s.must(s.Repository.Prune(t.Context(), s.list(), []string{ofVM}, time.Now(), holdsLock))
	saved := s.list().System("test", rpctest.StorePath)
	if content, err := s.readSystem(saved); err != nil || content != s.host.system {
		t.Errorf("the remaining backup has a system of %d bytes: %v", len(content), err)
	}

	s.must(s.Repository.Prune(t.Context(), s.list(), []string{ofCluster}, time.Now(), holdsLock))
	if _, err := s.readSystem(saved); err == nil {
		t.Error("the system has outlived its backups")
	}
}

func TestInterruptedSystemCostsNoDisksAndIsNotReused(t *testing.T) {
	s := newSystemScene(t)
	s.host.exportFailure = errors.New("the host has crashed")
	if _, err := s.trySave(s.webTask()); err == nil || !strings.Contains(err.Error(), "all other data, but not the system") {
		t.Errorf("the backup returns %v", err)
	}
	s.wantNewest("abcd")
	if listing := s.list(); !listing.Backups[0].Incomplete || listing.System("test", rpctest.StorePath) != nil {
		t.Errorf("the backup is %v", listing.Backups[0])
	}

	s.host.exportFailure = nil
	s.save(s.webTask())
	if s.list().System("test", rpctest.StorePath) == nil {
		t.Error("the next backup has no system")
	}
}

func TestSystemThatDiffersFromItsManifestHasNoEnd(t *testing.T) {
	s := newSystemScene(t)
	s.save(s.webTask())
	saved := s.list().System("test", rpctest.StorePath)

	for name, change := range map[string]func(*logv1.SavedSystem){
		"other content": func(system *logv1.SavedSystem) { system.Sha256[0]++ },
		"too long":      func(system *logv1.SavedSystem) { system.Bytes-- },
		"too short":     func(system *logv1.SavedSystem) { system.Bytes++ },
	} {
		other := proto.CloneOf(saved)
		change(other)
		if content, err := s.readSystem(other); !errors.Is(err, restic.ErrDamaged) || len(content) >= len(s.host.system) {
			t.Errorf("%s: %d bytes, %v", name, len(content), err)
		}
	}
}

func TestBackupDuringUpdateHasTheBuiltGeneration(t *testing.T) {
	s := newSystemScene(t)
	s.updateWeb(func(spec *blixardv1.VMSpec) { spec.Vcpus = 3 })

	result := s.save(s.webTask())
	manifest, err := s.Repository.Manifest(t.Context(), result.BackupId)
	s.must(err)
	if manifest.Vm.Spec.Vcpus == 3 || manifest.Vm.Runner == nil || len(manifest.Summary.Systems) != 1 || !strings.Contains(result.Warning, "generation 1") {
		t.Errorf("the backup has the warning %q, and is %v", result.Warning, manifest)
	}
}

func TestOwnerOptsOutOfSystemWithoutNewGeneration(t *testing.T) {
	s := newSystemScene(t)
	s.updateWeb(func(spec *blixardv1.VMSpec) { spec.BackupSystem = new(false) })

	s.save(s.webTask())
	s.save(corebackup.Task{Subject: corebackup.Subject{Kind: corebackup.KindCluster}})
	if generation := s.world.State.VM("web").SpecGeneration; s.host.exports > 0 || generation != 1 {
		t.Errorf("the system was read %d times, and the VM has the generation %d", s.host.exports, generation)
	}
}

func TestBackupHasAShareThatOnlyTheRunningSpecWrites(t *testing.T) {
	s := newSystemScene(t, "/srv/data")
	s.updateWeb(func(spec *blixardv1.VMSpec) {
		spec.GetNixos().Disks = []*blixardv1.NixosDisk{{Path: "var.img", MountPoint: "/var", SizeBytes: 64 << 20}}
	})

	result := s.save(s.webTask())
	if !slices.Equal(s.host.shares, []string{"/srv/data"}) {
		t.Errorf("the backup has the shares %v, and the warning %q", s.host.shares, result.Warning)
	}
}
