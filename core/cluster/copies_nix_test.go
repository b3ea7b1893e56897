package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func flakeWithVolumes(copyCount uint32, images ...string) *blixardv1.VMSpec {
	spec := flakeWithPorts(1, 96, 40*uint64(len(images)))
	c := spec.GetFlake().Config
	for i := 0; i < len(images); i++ {
		c.Volumes = append(c.Volumes, &blixardv1.MicrovmVolume{Image: images[i], SizeBytes: 40 << 20})
	}
	spec.Copies = copyCount
	return spec
}

// Only cat and dog can show disks as files.
func flakeCopiesScene(t *testing.T) *scene {
	s := equippedScene(t)
	hasFUSE := fields{"DiskFiles": true, "HoldsForks": true}
	s.addHost("cat", hasFUSE)
	s.addHost("dog", hasFUSE)
	return s
}

func (s *scene) reportDBBuilt(path string) {
	s.observe("db", fields{"BuiltGeneration": s.VM("db").SpecGeneration, "Runner": &logv1.Runner{StorePath: path}})
}

func TestVolumesOfAFlakeGetCopies(t *testing.T) {
	s := flakeCopiesScene(t)
	s.accept(createCmd("db", onHost("cat", flakeWithVolumes(0, "a.img", "b.img"))))
	s.reportDBBuilt("/nix/store/one")
	next := flakeWithVolumes(2, "a.img", "b.img")
	next.GetFlake().Attribute = "other"
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: next})

	s.reportDBBuilt("/nix/store/two")
	s.runHosts()
	s.wantInSync("cat", "dog")
	wantFields(t, s.VM("db"), fields{"CopyNodes": []uint64{s.id("dog")}})
	wantEqual(t, s.Root(s.id("dog"), "/nix/store/two").GetUsers(), 1)
	s.observe("db", withoutBuild) // with the short lease
	s.fence("cat", epochFenced)
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("dog"), "PreparedNodes": []uint64{s.id("ant"), s.id("cat")}}) // cat is silent
}

func TestVolumeThatAFlakeDropsIsKeptUntilItsVMIsDeleted(t *testing.T) {
	s := flakeCopiesScene(t)
	s.addVM("db", flakeWithVolumes(2, "a.img", "b.img"))
	s.observe("db", withoutBuild)
	s.runHosts()
	b := s.Volume(s.VM("db").Volumes[1].Volume)
	for _, images := range [][]string{{"a.img"}, {"a.img", "b.img"}, {"a.img"}} {
		s.accept(&logv1.UpdateVMOp{Name: "db", Spec: flakeWithVolumes(0, images...), Restart: true})
		s.observe("db", withoutBuild)
		wantValues(t, []int{len(s.VM("db").Volumes)}, len(images))
		wantFields(t, s.Volume(b.Name), fields{"Uid": b.Uid, "IsDeleting": false})
	}
	s.accept(&logv1.DeleteVMOp{Name: "db"})
	s.fence("cat", epochFenced)
	wantEqual(t, s.Volume(b.Name).IsDeleting(), true)
}

func TestFlakeGetsCopiesOnlyAfterItsTakeOver(t *testing.T) {
	s := flakeCopiesScene(t)
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{DefaultCopies: 2}})
	s.accept(&logv1.CreateVMOp{Name: "db", Spec: flakeWithVolumes(0, "a.img"), TakeOver: &logv1.TakeOver{Node: "cat"}})
	update := &logv1.UpdateVMOp{Name: "db", Spec: flakeWithVolumes(2, "a.img")}
	s.refuseField(update, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "spec.copies", text.CopiesNeedDisks, "db")
	s.reportDBBuilt("/nix/store/one")
	s.accept(update)
}

func TestFlakeNeedsFUSEUntilItsReplicationEnds(t *testing.T) {
	s := flakeCopiesScene(t)
	s.addVM("db", flakeWithVolumes(2, "a.img"))
	s.accept(updateCmd("db", flakeWithVolumes(1, "a.img")))
	wantEqual(t, s.vmNeed(s.VM("db")).DiskFiles, true)
	wantEqual(t, s.liveNeed(s.VM("db")).DiskFiles, true)
}
