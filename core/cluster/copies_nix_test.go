package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func flakeWithVolumes(copies uint32, images ...string) *logv1.VMSpec {
	spec := flakeWithPorts(1, 96, 40*uint64(len(images)))
	for c, i := spec.GetFlake().Config, 0; i < len(images); i++ {
		c.Volumes = append(c.Volumes, &logv1.MicrovmVolume{Image: images[i], SizeMib: 40})
	}
	spec.Copies = copies
	return spec
}

// Only cat and dog can show disks as files.
func newFlakeCopyFixture(t *testing.T) copyFixture {
	s := copyFixture{site: newSite(t)}
	hasFUSE := func(h *logv1.HostFacts) { h.DiskFiles, h.HoldsForks = true, true }
	s.cat, s.dog = s.addHost("cat", hasFUSE), s.addHost("dog", hasFUSE)
	return s
}

func (s copyFixture) reportBuilt(path string) {
	vm := s.VM("db")
	o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
	o.SpecGeneration, o.BuiltGeneration, o.Runner, o.Disks = vm.SpecGeneration, vm.SpecGeneration, &logv1.Runner{StorePath: path}, diskUIDs(vm)
	s.sendReport(vm.Placement.NodeId, o)
}

func TestVolumesWithCopiesReplaceTheDirectoryOfAFlake(t *testing.T) {
	s := newFlakeCopyFixture(t)
	s.accept(createCmd("db", onHost("cat", flakeWithVolumes(0, "a.img", "b.img"))))
	s.reportBuilt("/nix/store/one")
	next := flakeWithVolumes(2, "a.img", "b.img")
	next.GetFlake().Attribute = "other"
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: next})
	a := s.wantAssigned("db")
	wantFields(t, a, fields{"Disks": nil, "Fallback": nil}) // the earlier spec would use the plain files
	wantFields(t, a.Volumes[1], fields{"Disk": "b.img", "From.Uid": s.VM("db").Disks[0].Uid, "From.Made": true})

	s.reportBuilt("/nix/store/two")
	s.runHosts()
	s.wantInSync(s.cat, s.dog)
	wantFields(t, s.VM("db"), fields{"Disks": nil, "CopyNodes": []uint64{s.dog}})
	wantEqual(t, s.Preparations(s.dog)[0].Runner.StorePath, "/nix/store/two")
	s.reportRunning("db") // with the short lease
	s.fenceHost(s.cat, false)
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.dog, "PreparedNodes": []uint64{s.cat}})
}

func TestVolumeThatAFlakeDropsIsKeptUntilItsVMIsDeleted(t *testing.T) {
	s := newFlakeCopyFixture(t)
	s.runVM("db", flakeWithVolumes(2, "a.img", "b.img"))
	s.runHosts()
	b := s.Volume(s.VM("db").Volumes[1].Volume)
	for _, images := range [][]string{{"a.img"}, {"a.img", "b.img"}, {"a.img"}} {
		s.accept(&logv1.UpdateVMOp{Name: "db", Spec: flakeWithVolumes(0, images...)})
		s.reportRunning("db")
		wantValues(t, []int{len(s.VM("db").Volumes)}, len(images))
		wantFields(t, s.Volume(b.Name), fields{"Uid": b.Uid, "Deleting": false})
	}
	s.accept(&logv1.DeleteVMOp{Name: "db"})
	s.fenceHost(s.cat, false)
	wantEqual(t, s.Volume(b.Name).Deleting, true)
}

func TestFlakeGetsCopiesOnlyAfterItsTakeOver(t *testing.T) {
	s := newFlakeCopyFixture(t)
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{DefaultCopies: 2}})
	s.accept(&logv1.CreateVMOp{Name: "db", Spec: flakeWithVolumes(0, "a.img"), TakeOver: &logv1.TakeOver{Node: "cat"}})
	update := &logv1.UpdateVMOp{Name: "db", Spec: flakeWithVolumes(2, "a.img")}
	s.refuseField(update, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "spec.copies", text.CopiesNeedDisks, "db")
	s.reportBuilt("/nix/store/one")
	s.accept(update)
}
