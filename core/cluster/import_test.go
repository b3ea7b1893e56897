package cluster

import (
	"path"
	"slices"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// sharingFlake returns a flake with writable shares.
func sharingFlake(sources ...string) *blixardv1.VMSpec {
	config := &blixardv1.MicrovmConfig{}
	for _, source := range sources {
		mount := &blixardv1.MicrovmMount{Source: source, Kind: blixardv1.MountKind_MOUNT_KIND_9P, MountPoint: "/" + path.Base(source)}
		config.Mounts = append(config.Mounts, mount)
	}
	return flakeSpec(config)
}

// withImports returns a flake in which disks such as var.img have replaced some shares.
func withImports(spec *blixardv1.VMSpec, sources ...string) *blixardv1.VMSpec {
	const size = 16 << 20
	spec = clone(spec)
	flake := spec.GetFlake()
	for _, source := range sources {
		i := slices.IndexFunc(flake.Config.Mounts, func(mount *blixardv1.MicrovmMount) bool { return mount.Source == source })
		image := path.Base(source) + ".img"
		flake.StorePath += "-" + image
		flake.Imports = append(flake.Imports, &blixardv1.ImportedPath{Path: source, Image: image, SizeBytes: size})
		flake.Config.Volumes = append(flake.Config.Volumes, &blixardv1.MicrovmVolume{Image: image, SizeBytes: size, Origin: flake.Config.Mounts[i]})
		flake.Config.DiskBytes += size
		flake.Config.Mounts = slices.Delete(flake.Config.Mounts, i, i+1)
	}
	return spec
}

const (
	etcShare = "/srv/db/etc"
	varShare = "/srv/db/var"
)

func dbWithShares() *blixardv1.VMSpec  { return sharingFlake(etcShare, varShare) }
func dbWithImports() *blixardv1.VMSpec { return withImports(dbWithShares(), etcShare, varShare) }

// dbWithSharesScene returns three hosts, and the running VM db with two shares on n2.
func dbWithSharesScene(t *testing.T, sharedPaths ...string) *scene {
	s := nixScene(t)
	for _, name := range []string{"n1", "n2", "n3"} {
		facts := clone(s.node(name).Host.Facts)
		facts.AllowPaths = []string{"/srv"}
		facts.SharedPaths = sharedPaths
		s.reportFrom(name, &logv1.HostReportOp{Facts: facts})
	}

	s.accept(&logv1.CreateVMOp{Name: "db", Spec: dbWithShares(), ShareNodeId: s.id("n2")})
	s.observe("db")
	return s
}

// beginImports updates db, whose host reports nothing yet.
func (s *scene) beginImports() {
	s.t.Helper()
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: dbWithImports(), Restart: true})
}

// reportCopied reports the file of one disk of db.
func (s *scene) reportCopied(disk string) {
	volume := s.ownVolume(s.VM("db"), disk)
	delta := s.nextInventoryDelta(volume.Node)
	delta.Changed = append(delta.Changed, &logv1.VolumeReport{Uid: volume.Uid, Name: volume.Name, SizeMib: volume.Spec.SizeMib})
	s.reportFrom(volume.Node, &logv1.HostReportOp{Volumes: delta})
}

// importedScene is dbWithSharesScene after the import of both shares.
func importedScene(t *testing.T, sharedPaths ...string) *scene {
	s := dbWithSharesScene(t, sharedPaths...)
	s.beginImports()
	s.observe("db")
	return s
}

func sharingOn(s *scene, host, name string, sources ...string) *logv1.CreateVMOp {
	return &logv1.CreateVMOp{Name: name, Spec: sharingFlake(sources...), ShareNodeId: s.id(host)}
}

func TestImportEndsWhenAllItsVolumesExist(t *testing.T) {
	s := dbWithSharesScene(t)
	s.beginImports()
	wantFields(t, s.assigned("n2", "db"), fields{"Importing": []string{etcShare, varShare}, "Fallback": nil, "Volumes.0.Volume.TakeOver": etcShare})
	s.refuse(&logv1.MigrateVMOp{Name: "db", Offline: true}, codePrecondition, text.VMImporting, "db")

	s.reportCopied("etc.img")
	wantEqual(t, len(s.assigned("n2", "db").Importing), 2)
	wantEqual(t, record.IsTiedByShare(s.VM("db")), true)

	s.reportCopied("var.img")
	wantEqual(t, len(s.assigned("n2", "db").Importing), 0)
	wantFields(t, s.assigned("n2", "db"), fields{"Fallback": nil})

	s.observe("db")
	wantEqual(t, record.IsTiedByShare(s.VM("db")), false)
}

func TestAbandonedImportLeavesNothingForTheNextOne(t *testing.T) {
	s := dbWithSharesScene(t)
	s.beginImports()
	s.reportCopied("etc.img")
	first := s.ownVolume(s.VM("db"), "etc.img")

	s.accept(&logv1.RollbackVMOp{Name: "db"})
	wantEqual(t, s.VolumeByUID(first.Uid).IsDeleting(), true)
	wantEqual(t, s.idx.Originals.Len(), 0)
	s.refuse(&logv1.RollbackVMOp{Name: "db"}, codePrecondition, text.RollbackWithoutDisk, "db", "etc.img")

	s.beginImports()
	wantEqual(t, s.ownVolume(s.VM("db"), "etc.img").GetPending().GetTakeOver(), etcShare)
}

func TestVMReturnsToItsOriginalsOnlyByName(t *testing.T) {
	s := importedScene(t)
	s.refuseWith(&logv1.RollbackVMOp{Name: "db", Restart: true}, "is out of date")
	s.refuseWith(&logv1.UpdateVMOp{Name: "db", Spec: dbWithShares(), Restart: true, ReuseOriginals: []string{etcShare}}, varShare+" is out of date")

	s.accept(&logv1.RollbackVMOp{Name: "db", ReuseOriginals: []string{etcShare, varShare}})
	s.wantVM("db", fields{"RestartWhenBuilt": true})
	wantEqual(t, s.idx.Originals.Len(), 0)

	// Now the disks are out of date.
	s.refuse(&logv1.RollbackVMOp{Name: "db", Restart: true}, codePrecondition, text.ImportOutdated, "db", "etc.img", etcShare)
}

func TestPermissionEndsWithTheNextImport(t *testing.T) {
	s := dbWithSharesScene(t)
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: dbWithShares(), ReuseOriginals: []string{etcShare, varShare}})
	wantEqual(t, len(s.assigned("n2", "db").ReusedOriginals), 2)

	s.beginImports()
	s.observe("db")
	s.refuseWith(&logv1.RollbackVMOp{Name: "db", Restart: true}, "is out of date")
}

func TestRecordOfAnImportOutlivesItsVM(t *testing.T) {
	s := importedScene(t)
	s.deleteAndAck("db")

	// A VM without a host would get an empty directory on another one.
	s.refuseWith(&logv1.CreateVMOp{Name: "db", Spec: dbWithShares()}, "is out of date")
	s.refuseWith(&logv1.CreateVMOp{Name: "db", Spec: dbWithImports(), TakeOver: &logv1.TakeOver{Node: "n2"}}, "is out of date")
	for _, source := range []string{varShare, "/srv", varShare + "/lib"} {
		s.refuseWith(sharingOn(s, "n2", "other", source), "is out of date")
	}
	s.restoreBackup(s.takeBackup()).refuseWith(&logv1.CreateVMOp{Name: "db", Spec: dbWithShares()}, "is out of date")

	s.accept(sharingOn(s, "n2", "neighbor", varShare+"2"))
	s.accept(sharingOn(s, "n3", "elsewhere", varShare))

	s.accept(&logv1.CreateVMOp{Name: "db", Spec: dbWithShares(), ReuseOriginals: []string{etcShare, varShare}})
	s.wantVM("db", fields{"Placement.Node": "n2"})
}

func TestOriginalInASharedPathIsOutdatedOnAllHosts(t *testing.T) {
	s := importedScene(t, "/srv")
	for _, host := range []string{"n1", "n2", "n3"} {
		s.refuseWith(sharingOn(s, host, "other", varShare), "is out of date")
	}
}

// The machine may have lost its data directory, kept the original, and joined under another name.
func TestOriginalOfARemovedHostIsOutdatedOnAllHosts(t *testing.T) {
	for name, afterRemoval := range map[string]func(*scene){
		"its name is free":             func(*scene) {},
		"another machine has its name": func(s *scene) { s.addHost("n2") },
	} {
		t.Run(name, func(t *testing.T) {
			s := importedScene(t)
			s.fence("n2", epochFenced, epochFencedLong)
			s.accept(&logv1.RemoveNodeOp{Name: "n2", Lost: true})
			afterRemoval(s)

			other := sharingOn(s, "n3", "other", varShare)
			s.refuseWith(other, "may be out of date")
			other.ReuseOriginals = []string{varShare}
			s.accept(other)
		})
	}
}

func TestReuseOnANamesakeKeepsTheRecordOfAnImport(t *testing.T) {
	s := importedScene(t)
	s.deleteAndAck("db")
	s.fence("n2", epochFenced, epochFencedLong)
	s.accept(&logv1.RemoveNodeOp{Name: "n2", Lost: true})
	s.addHost("n2", fields{"AllowPaths": []string{"/srv"}})

	s.accept(&logv1.CreateVMOp{Name: "db", Spec: dbWithShares(), ShareNodeId: s.id("n2"), ReuseOriginals: []string{etcShare, varShare}})
	s.observe("db")

	s.refuseWith(sharingOn(s, "n3", "other", varShare), "may be out of date")
}

func TestImportIsRefusedWhileAnotherVMUsesThePath(t *testing.T) {
	s := dbWithSharesScene(t)
	update := &logv1.UpdateVMOp{Name: "db", Spec: dbWithImports(), Restart: true}

	writer := sharingOn(s, "n2", "writer", "/srv/db")
	writer.Stopped = true
	s.accept(writer)
	s.refuse(update, codePrecondition, text.ImportHasWriter, etcShare, "writer", "/srv/db")
	s.accept(&logv1.DeleteVMOp{Name: "writer"})

	reader := sharingOn(s, "n2", "reader", varShare+"/log")
	reader.Spec.GetFlake().Config.Mounts[0].ReadOnly = true
	s.accept(reader)
	s.refuseWith(update, "the VM reader reads")
	s.accept(&logv1.UpdateVMOp{Name: "reader", Spec: reader.Spec, ReuseOriginals: []string{varShare + "/log"}})

	s.accept(sharingOn(s, "n3", "elsewhere", varShare))
	s.accept(update)
	s.refuse(sharingOn(s, "n2", "late", varShare), codePrecondition, text.ImportUnderWay, "db", varShare)
}

func TestNoEmptyDiskTakesThePlaceOfAnImport(t *testing.T) {
	s := dbWithSharesScene(t)
	s.refuse(&logv1.CreateVMOp{Name: "replica", Spec: dbWithImports()}, codePrecondition, text.ImportOfNewVM, "replica", "etc.img", etcShare)

	foreign := withImports(sharingFlake("/srv/other"), "/srv/other")
	s.refuse(&logv1.UpdateVMOp{Name: "db", Spec: foreign}, codePrecondition, text.ImportOfUnusedPath, "db", "/srv/other")

	replaced := dbWithImports()
	replaced.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.refuseField(&logv1.UpdateVMOp{Name: "db", Spec: replaced}, codeInvalid, "spec.on_host_loss", text.ImportWithReplace, etcShare)

	// A VM that has never run on its host would otherwise try another one, with new disks.
	s.beginImports()
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_FAILED, "NeverRun": true, "Failures": startTries})
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_FAILED, "NeverRun": true, "Failures": startTries + 1})
	s.wantVM("db", fields{"Placement.Node": "n2", "Placement.Leaving": false})
}

func TestImportUnderWayCountsAsCompleteAfterARestore(t *testing.T) {
	s := dbWithSharesScene(t)
	s.beginImports()

	restored := s.restoreBackup(s.takeBackup())
	wantEqual(t, len(restored.VM("db").Importing), 0)
	wantEqual(t, restored.importRecord(varShare, "n2").GetVm(), "db")
}

func TestDirectoryIsTakenOverOnlyOnce(t *testing.T) {
	s := dbWithSharesScene(t)
	takeOver := &logv1.CreateVMOp{Name: "web", Spec: flakeListing("var.img"), TakeOver: &logv1.TakeOver{Node: "n2", Directory: "/srv/web"}}
	s.accept(takeOver)
	s.observe("web")
	s.deleteAndAck("web")

	s.refuseWith(takeOver, "/srv/web on n2 is out of date")
	s.accept(sharingOn(s, "n2", "logs", "/srv/web/journal")) // a share in that directory was never copied

	takeOver.ReuseOriginals = []string{"/srv/web"}
	s.accept(takeOver)
}

// withUnusedImports returns a later version of db's flake, which has other shares than the imported ones.
func withUnusedImports(sources ...string) *blixardv1.VMSpec {
	spec := sharingFlake(sources...)
	spec.GetFlake().StorePath += "-later"
	spec.GetFlake().Imports = dbWithImports().GetFlake().Imports
	return spec
}

// returnToShares rolls db back from its imports.
func (s *scene) returnToShares() {
	s.t.Helper()
	s.accept(&logv1.RollbackVMOp{Name: "db", ReuseOriginals: []string{etcShare, varShare}})
	s.observe("db")
}

func TestSpecFromBeforeAnImportIsNoFallback(t *testing.T) {
	s := importedScene(t)
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: withUnusedImports(), Restart: true})
	wantEqual(t, s.fallbackGeneration(s.VM("db")).GetSpecGeneration(), 0)
	wantEqual(t, hasImportsOf(s.VM("db"), dbWithShares()), false)

	// The disks return with their shares.
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: dbWithImports(), Restart: true})
}

func TestFallbackHasOnlyPathsOfTheLastBuild(t *testing.T) {
	s := dbWithSharesScene(t)
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: withUnusedImports(), Restart: true})
	runner := &logv1.Runner{StorePath: "/nix/store/earlier"}
	lacksItsDisk := &logv1.Generation{SpecGeneration: 2, Spec: flakeListing("gone.img"), Runner: runner}

	withShare := &logv1.Generation{SpecGeneration: 1, Spec: sharingFlake("/srv/old"), Runner: runner}
	wantEqual(t, s.fallbackAmong(s.VM("db"), []*logv1.Generation{withShare, lacksItsDisk}).GetSpecGeneration(), 0)

	withoutShare := &logv1.Generation{SpecGeneration: 1, Spec: sharingFlake(), Runner: runner}
	wantEqual(t, s.fallbackAmong(s.VM("db"), []*logv1.Generation{withoutShare, lacksItsDisk}).GetSpecGeneration(), 1)
}

func TestLostBuildLeavesNoFallbackWithADroppedShare(t *testing.T) {
	s := newScene(t, "ant", "bee")
	for _, host := range []string{"ant", "bee"} {
		s.changeFacts(host, fields{"Shares": true, "AllowPaths": []string{"/srv"}, "SharedPaths": []string{"/srv"}})
	}
	first := movableFlake("v1", "ant")
	first.GetFlake().Config.Mounts = dbWithShares().GetFlake().Config.Mounts
	s.addVM("web", first)
	s.build(1)
	s.reportRoots("bee")

	s.accept(updateCmd("web", movableFlake("v2", "ant")))
	s.build(1)
	s.fence("ant", epochFenced)
	wantEqual(t, s.assigned("bee", "web").Fallback.GetSpecGeneration(), 0)
}

func TestFallbackCreatesNoShareOfARemovedHost(t *testing.T) {
	s := dbWithSharesScene(t)
	later := sharingFlake()
	later.GetFlake().StorePath += "-later"
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: later})

	s.fence("n2", epochFenced, epochFencedLong)
	s.accept(&logv1.RemoveNodeOp{Name: "n2", Lost: true})
	s.accept(&logv1.PowerOp{Name: "db", Run: true, Restart: true})
	wantValues(t, s.VM("db").ExistingPaths, etcShare, varShare)
}

func TestVMFromARemovedHostGetsAnOriginalOnlyByName(t *testing.T) {
	s := importedScene(t)
	s.accept(sharingOn(s, "n3", "other", varShare))
	s.observe("other")

	// Without Nix on n1, only the host of the original remains.
	facts := clone(s.node("n1").Host.Facts)
	facts.Nix = false
	s.reportFrom("n1", &logv1.HostReportOp{Facts: facts})
	s.fence("n3", epochFenced, epochFencedLong)
	s.accept(&logv1.RemoveNodeOp{Name: "n3", Lost: true})

	s.accept(&logv1.PowerOp{Name: "other", Run: true, Restart: true})
	s.wantHost("other", "")

	s.accept(&logv1.UpdateVMOp{Name: "other", Spec: sharingFlake(varShare), ReuseOriginals: []string{varShare}})
	s.accept(&logv1.PowerOp{Name: "other", Run: true, Restart: true})
	s.wantHost("other", "n2")
}

func TestDiskOfAnEarlierImportReturnsOnlyByName(t *testing.T) {
	s := importedScene(t)
	s.returnToShares()

	second := dbWithImports()
	flake := second.GetFlake()
	flake.StorePath += "-second"
	for i, imported := range flake.Imports {
		imported.Image = "second-" + imported.Image
		flake.Config.Volumes[i].Image = imported.Image
	}
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: second, Restart: true})
	s.observe("db")

	rollback := &logv1.RollbackVMOp{Name: "db", SpecGeneration: 2, Restart: true}
	s.refuseWith(rollback, "etc.img is from an earlier import")
	rollback.ReuseOriginals = []string{etcShare, varShare}
	s.accept(rollback)
}

func TestOtherSourceReplacesAnImportOnlyByName(t *testing.T) {
	const moved = "/srv/moved/var"
	s := importedScene(t)
	update := &logv1.UpdateVMOp{Name: "db", Spec: withUnusedImports(moved), Restart: true}
	s.refuseWith(update, "would get "+moved)

	update.ReuseOriginals = []string{moved}
	s.accept(update)
}

func TestShareAboveOrBelowAnImportReplacesItOnlyByName(t *testing.T) {
	for _, mountPoint := range []string{"/", "/var/lib"} {
		spec := withUnusedImports("/srv/moved")
		spec.GetFlake().Config.Mounts[0].MountPoint = mountPoint
		importedScene(t).refuseWith(&logv1.UpdateVMOp{Name: "db", Spec: spec, Restart: true}, "would get /srv/moved")
	}
	importedScene(t).accept(&logv1.UpdateVMOp{Name: "db", Spec: withUnusedImports("/srv/media"), Restart: true})
}

// dbWithVolumes returns a later version of db's flake, which declares volumes in place of the imported shares.
func dbWithVolumes(images ...string) *blixardv1.VMSpec {
	const size = 16 << 20
	spec := withUnusedImports()
	config := spec.GetFlake().Config
	for _, image := range images {
		config.Volumes = append(config.Volumes, &blixardv1.MicrovmVolume{Image: image, SizeBytes: size})
		config.DiskBytes += size
	}
	return spec
}

func TestEmptyVolumeReplacesAnImportOnlyByName(t *testing.T) {
	s := importedScene(t)
	update := &logv1.UpdateVMOp{Name: "db", Spec: dbWithVolumes("etc.img", "new.img"), Restart: true}
	s.refuseWith(update, "would get the volume new.img, and lose its disk var.img")

	update.ReuseOriginals = []string{"new.img"}
	s.accept(update)
	s.observe("db")
	s.accept(&logv1.RollbackVMOp{Name: "db", Restart: true})
}

func TestFlakeCanDeclareAnImportedDisk(t *testing.T) {
	s := importedScene(t)
	disk := s.ownVolume(s.VM("db"), "var.img")

	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: dbWithVolumes("etc.img", "var.img"), Restart: true})
	wantEqual(t, record.OwnHold(s.VM("db"), "var.img").GetUid(), disk.Uid)
	wantEqual(t, len(vmspec.UnusedImports(s.VM("db").Spec)), 0)
}

func TestRestoredImportOutdatesItsOriginalAgain(t *testing.T) {
	s := importedScene(t)
	saved := s.VM("db")
	s.returnToShares()
	s.stopVM("db")

	restore := staging{s, s.openSession()}
	vm := &logv1.RestoredVM{
		Name:       "db",
		Uid:        saved.Uid,
		Generation: &logv1.Generation{Spec: clone(saved.Spec), WrittenSpec: clone(saved.WrittenSpec)},
		Disks:      []*logv1.RestoredVolume{restore.stage("n2", "etc.img", 16), restore.stage("n2", "var.img", 16)},
	}
	s.reconcileVolumes("n2")
	s.accept(restore.inSession(&logv1.RestoreBackupOp{Vms: []*logv1.RestoredVM{vm}}))

	wantEqual(t, s.importRecord(varShare, "n2").GetVm(), "db")
	s.refuseWith(&logv1.RollbackVMOp{Name: "db"}, "is out of date")
}

func TestRestoredVMStaysWithTheOriginalThatItReuses(t *testing.T) {
	s := importedScene(t)
	s.deleteAndAck("db")

	shares := []string{etcShare, varShare}
	vm := &logv1.RestoredVM{
		Name:           "db",
		Generation:     &logv1.Generation{Spec: s.withDefaults(dbWithShares()), WrittenSpec: dbWithShares()},
		ExistingPaths:  shares,
		ReuseOriginals: shares,
	}
	restore := staging{s, s.openSession()}
	s.accept(restore.inSession(&logv1.RestoreBackupOp{Vms: []*logv1.RestoredVM{vm}}))
	s.wantVM("db", fields{"ShareNodeId": s.id("n2"), "SeeksPaths": false})
}

func TestDiskIsNotRestoredDuringItsImport(t *testing.T) {
	s := dbWithSharesScene(t)
	s.stopVM("db")
	restore := staging{s, s.openSession()}
	disk := restore.stage("n2", "etc.img", 16)
	s.reconcileVolumes("n2")

	// The import would continue for var.img, and a rollback would then delete the restored etc.img.
	s.beginImports()
	importing := s.VM("db")
	vm := &logv1.RestoredVM{
		Name:       "db",
		Uid:        importing.Uid,
		Generation: &logv1.Generation{Spec: clone(importing.Spec), WrittenSpec: clone(importing.WrittenSpec)},
		Disks:      []*logv1.RestoredVolume{disk},
	}
	op := &logv1.RestoreBackupOp{Vms: []*logv1.RestoredVM{vm}}
	s.refuse(restore.inSession(op), codePrecondition, text.ImportUnderWay, "db", etcShare)
}

func TestPermissionForAnOriginalEndsWithItsUse(t *testing.T) {
	s := importedScene(t)
	create := sharingOn(s, "n2", "other", varShare)
	create.ReuseOriginals = []string{varShare}
	s.accept(create)
	s.observe("other")

	update := func(version string, sources ...string) *logv1.UpdateVMOp {
		spec := sharingFlake(sources...)
		spec.GetFlake().StorePath += version
		return &logv1.UpdateVMOp{Name: "other", Spec: spec, Restart: true}
	}
	s.accept(update("-2", varShare))
	wantValues(t, s.VM("other").ReusedOriginals, varShare)

	s.accept(update("-3"))
	s.observe("other")
	s.refuseWith(update("-4", varShare), "is out of date")
}

func TestTieOfAShareBelowRunIsNotForAnImport(t *testing.T) {
	s := nixScene(t)
	ties := s.Ties(&logv1.VM{Name: "db", Spec: sharingFlake("/run/agenix", varShare)})
	wantFields(t, ties[0], fields{"Importable": false, "Advice": text.Sentence(text.DeclareSharedPath.With("/run/agenix"))})
	wantFields(t, ties[1], fields{"Importable": true, "Advice": text.Sentence(text.Unshare.With("db"))})
}

func TestExtraDriveIsAUseOfAnOriginal(t *testing.T) {
	s := dbWithSharesScene(t)
	writer := sharingOn(s, "n2", "writer")
	writer.Spec.GetFlake().Config.OtherStorage = []string{varShare + "/extra.img"}
	writer.Stopped = true
	s.accept(writer)
	s.refuseWith(&logv1.UpdateVMOp{Name: "db", Spec: dbWithImports(), Restart: true}, "the VM writer writes")
}

func TestNearlyFullHostTakesNothingOver(t *testing.T) {
	s := dbWithSharesScene(t)
	facts := clone(s.node("n2").Host.Facts)
	facts.DiskShortage = &logv1.DiskShortage{FreeMib: 100, NeededMib: 300}
	s.reportFrom("n2", &logv1.HostReportOp{Facts: facts})

	takeOver := &logv1.TakeOver{Node: "n2", Directory: "/srv/web"}
	s.refuseWith(&logv1.CreateVMOp{Name: "web", Spec: flakeListing("var.img"), TakeOver: takeOver}, "nearly full")
}
