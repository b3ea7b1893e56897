package cluster

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// staging is a scene in which a user has the session of a restore.
type staging struct {
	*scene
	session uint64
}

// stagingScene returns the stopped VM db on ant, with the disks data and logs and the volume files.
func stagingScene(t *testing.T) staging {
	s := equippedScene(t)
	s.addVolume("files", 30, "ant")
	s.reconcileVolumes("ant")
	spec := statefulSpec()
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "files"}}
	s.runVM("db", spec)
	s.stopVM("db")
	return staging{s, s.openSession()}
}

// inSession returns the command for an operation of the restore.
func (s staging) inSession(op proto.Message) *logv1.Command {
	cmd := commandOf(op)
	cmd.Session = s.session
	return cmd
}

// stage returns a staged volume that is to get a name. Its host has not received the data yet.
func (s staging) stage(host, name string, mib uint64) *logv1.RestoredVolume {
	s.t.Helper()
	op := &logv1.StageVolumesOp{Host: host, Volumes: []*logv1.StagedVolume{{SizeMib: mib}}}
	items := s.accept(s.inSession(op)).GetSession().Items
	return &logv1.RestoredVolume{StagedUid: items[len(items)-1].Uid, Name: name, ReplacesUid: s.Volume(name).GetUid()}
}

// populateAll stages and populates all volumes of a saved VM, and returns the operation that restores them under their old names.
func (s staging) populateAll(host string, saved *logv1.VM) *logv1.RestoreBackupOp {
	s.t.Helper()
	op := &logv1.RestoreBackupOp{Vms: []*logv1.RestoredVM{{
		Name:       saved.Name,
		Uid:        s.VM(saved.Name).GetUid(),
		Generation: &logv1.Generation{Spec: clone(saved.Spec), WrittenSpec: clone(saved.WrittenSpec)},
		Disks:      []*logv1.RestoredVolume{s.stage(host, "data", 20), s.stage(host, "logs", 10)},
	}}}
	for _, mount := range saved.Spec.Volumes {
		op.Volumes = append(op.Volumes, s.stage(host, mount.Volume, 30))
	}
	s.reconcileVolumes(host)
	return op
}

func TestRestoreInPlaceOrphansTheReplacedData(t *testing.T) {
	s := stagingScene(t)
	saved := s.VM("db")
	replaced := s.HeldVolumes(saved)
	op := s.populateAll("ant", saved)

	s.accept(s.inSession(op))
	for _, volume := range replaced {
		s.wantOrphaned(volume)
	}
	s.wantVM("db", fields{"Uid": saved.Uid, "SpecGeneration": 1, "Run": false, "Placement.HasDisks": true})
	wantFields(t, s.wantAssigned("db"), fields{
		"Volumes.0.Volume.Uid": op.Volumes[0].StagedUid, "Volumes.0.Volume.Name": "files",
		"Volumes.1.Volume.Uid": op.Vms[0].Disks[0].StagedUid, "Volumes.1.Volume.Owner": saved.Uid, "Volumes.1.Volume.Created": true,
	})
	wantEqual(t, len(s.Session(s.session).Items), 0)
}

func TestRestoreInPlaceOrphansADiskThatWasAddedLater(t *testing.T) {
	s := stagingScene(t)
	saved := s.VM("db")
	larger := clone(saved.WrittenSpec)
	larger.GetBoot().Disks = append(larger.GetBoot().Disks, &blixardv1.Disk{Name: "added", SizeBytes: 5 << 20})
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: larger})
	added := s.diskOf("db", "added")

	s.accept(s.inSession(s.populateAll("ant", saved)))
	s.wantOrphaned(added)
	wantProto(t, s.VM("db").WrittenSpec, saved.WrittenSpec)
}

func TestRestoreInPlaceDoesNotMakeAVMTemporary(t *testing.T) {
	s := stagingScene(t)
	op := s.populateAll("ant", s.VM("db"))
	op.Vms[0].Generation.Spec.DeleteAfterEnd = true

	s.accept(s.inSession(op))
	s.observe("db", asStopped)
	s.wantVM("db", fields{"Deleting": false, "Spec.DeleteAfterEnd": false})
}

func TestRefusedRestoreChangesNothing(t *testing.T) {
	type operation = *logv1.RestoreBackupOp
	tests := []struct {
		name    string
		disturb func(staging, operation)
		want    *text.Template
	}{
		{"the VM was started again", func(s staging, _ operation) {
			s.accept(&logv1.PowerOp{Name: "db", Run: true})
		}, text.RestoreWhileRunning},
		{"the host has not confirmed the stop of a volume's user", func(s staging, op operation) {
			op.Vms = nil
			s.accept(&logv1.PowerOp{Name: "db", Run: true})
			s.accept(&logv1.PowerOp{Name: "db"})
		}, text.RestoreWhileRunning},
		{"the last disk has not arrived", func(s staging, op operation) {
			op.Vms[0].Disks[1] = s.stage("ant", "logs", 10)
		}, text.RestoreLacksData},
		{"the data belong to another session", func(s staging, op operation) {
			op.Volumes[0] = staging{s.scene, s.openSession()}.stage("ant", "files", 30)
			s.reconcileVolumes("ant")
		}, text.RestoreLacksData},
		{"a disk is on another host", func(s staging, op operation) {
			op.Vms[0].Disks[1] = s.stage("bee", "logs", 10)
			s.reconcileVolumes("bee")
		}, text.RestoreOnOtherHost},
		{"another restore has replaced the volume", func(s staging, _ operation) {
			s.accept(s.inSession(s.populateAll("ant", s.VM("db"))))
		}, text.RestoreOutdated},
		{"the volume's name was expected to be free", func(_ staging, op operation) {
			op.Volumes[0].ReplacesUid = ""
		}, text.VolumeExists},
		{"the spec lacks a disk of the backup", func(_ staging, op operation) {
			op.Vms[0].Disks[1].Name = "../other"
		}, text.RestoreMalformed},
		{"a temporary restore would delete an existing VM", func(_ staging, op operation) {
			op.Temporary = true
		}, text.RestoreMalformed},
		{"the backup is of another kind of VM", func(_ staging, op operation) {
			op.Vms[0].Generation = &logv1.Generation{Spec: systemSpec(), WrittenSpec: systemSpec()}
		}, text.RestoreOfOtherVM},
		{"the session has ended", func(s staging, _ operation) { s.expireSessions() }, text.SessionEnded},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			s := stagingScene(t)
			op := s.populateAll("ant", s.VM("db"))
			test.disturb(s, op)
			wantEqual(t, s.ignore(s.inSession(op)).Error.GetReason(), test.want.Name)
		})
	}
}

func TestContainerGetsTheImageOfItsBackup(t *testing.T) {
	base := containerScene(t)
	s := staging{base, base.openSession()}
	publish := func(digit string) {
		s.addImage(digit, &logv1.ContainerConfig{References: []string{"base:latest"}, Command: []string{"/app"}})
	}
	create := &logv1.CreateVMOp{Name: "box", Spec: referenceSpec("base"), Stopped: true}
	publish("2")
	saved := s.accept(create).GetVm()
	restore := func() *logv1.Command {
		vm := &logv1.RestoredVM{Name: "box", Uid: s.VM("box").Uid, Generation: &logv1.Generation{Spec: saved.Spec, WrittenSpec: saved.WrittenSpec}}
		return s.inSession(&logv1.RestoreBackupOp{Vms: []*logv1.RestoredVM{vm}})
	}

	publish("3")
	s.accept(&logv1.UpdateVMOp{Name: "box", Spec: create.Spec, ResolveImage: true})
	s.accept(restore())
	wantProto(t, s.VM("box").Spec, saved.Spec)

	// A new VM has the same number for its writable layer, which belongs to another image there.
	s.accept(&logv1.DeleteVMOp{Name: "box"})
	s.accept(create)
	s.refuse(restore(), codePrecondition, text.RestoreOfOtherVM, "box")

	// The backup's own layer takes its place. A rollback would put that over the other image.
	withLayer := restore()
	layer := s.stage("ant", bootspec.WritableLayerDisk, bootspec.WritableLayerMiB(saved.Spec.GetBoot()))
	withLayer.GetRestoreBackup().Vms[0].Disks = []*logv1.RestoredVolume{layer}
	s.reconcileVolumes("ant")
	s.accept(withLayer)
	wantProto(t, s.VM("box").Spec, saved.Spec)
	wantEqual(t, len(s.History("box")), 0)
}

func TestStagedVolumeEndsWithItsSession(t *testing.T) {
	s := stagingScene(t)
	staged := s.VolumeByUID(s.stage("ant", "files", 30).StagedUid)
	s.refuse(&logv1.GrowVolumeOp{Name: staged.Name, SizeMib: 40}, codePrecondition, text.VolumeStaged, staged.Name)
	s.refuseInvalid(createCmd("thief", specWithVolumes(staged.Name)), "spec.volumes[0].volume")

	s.expireSessions()
	wantEqual(t, s.VolumeByUID(staged.Uid).IsDeleting(), true)
	wantEqual(t, s.Volume("files").IsDeleting(), false)
}

func TestRestoreReplacesTheDisksOfALostHost(t *testing.T) {
	s := stagingScene(t)
	s.suspect("ant", true)
	s.refuse(s.inSession(&logv1.StageVolumesOp{Host: "ant"}), codePrecondition, text.RestoreHostSilent, "ant")

	s.fence("ant", epochFenced, epochFencedLong)
	s.loseHost("ant")
	s.accept(s.inSession(s.populateAll("bee", s.VM("db"))))
	s.accept(&logv1.PowerOp{Name: "db", Run: true})
	s.wantHost("db", "bee")
}

func TestRestoredVMWithReplaceStartsWithItsRestoredDisks(t *testing.T) {
	s := stagingScene(t)
	spec := statefulSpec(fields{"OnHostLoss": blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE})
	op := s.populateAll("ant", &logv1.VM{Name: "cache", Spec: spec, WrittenSpec: spec})
	s.accept(s.inSession(op))

	// bee is emptier, and ant takes no VM now. But the user has just asked for these data.
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
	s.accept(&logv1.PowerOp{Name: "cache", Run: true})
	s.accept(&logv1.CordonOp{Name: "ant"})
	s.wantHost("cache", "ant")
	wantEqual(t, s.diskOf("cache", "data").Uid, op.Vms[0].Disks[0].StagedUid)
}

func TestTemporaryRestoreEndsWithItsSession(t *testing.T) {
	s := stagingScene(t)
	s.accept(s.inSession(&logv1.CreateNetworkOp{Name: "inner", Spec: &logv1.NetworkSpec{Internal: true}}))
	s.accept(s.inSession(&logv1.PutSecretOp{Name: "password", Encrypted: []byte("sealed")}))
	spec := statefulSpec()
	spec.Interfaces = []*blixardv1.Interface{networkInterface("inner")}
	spec.Secrets = []*blixardv1.SecretMount{{Secret: "password"}}
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "archive", ReadOnly: true}}
	op := s.populateAll("bee", &logv1.VM{Name: "check", Spec: spec, WrittenSpec: spec})
	op.Temporary = true
	s.accept(s.inSession(op))
	s.accept(&logv1.PowerOp{Name: "check", Run: true})

	s.expireSessions()
	s.wantVM("check", fields{"Deleting": true, "DeletedBy": "alice"})
	s.observe("check", asRemoved)
	s.expireSessions()
	s.reconcileVolumes("bee")

	wantEqual(t, s.Session(s.session), nil)
	wantEqual(t, s.Network("inner"), nil)
	wantEqual(t, s.Secret("password"), nil)
	wantEqual(t, len(s.volumesOf(s.id("bee"))), 0)
}

// The restore may have succeeded after the backup of the cluster. The staged file is then the user's disk.
func TestSessionOfRestoredClusterForgetsStagedVolumes(t *testing.T) {
	s := stagingScene(t)
	s.populateAll("ant", s.VM("db"))
	wantEqual(t, len(s.Session(s.session).Items) > 0, true)

	wantEqual(t, len(s.restored().Session(s.session).GetItems()), 0)
}
