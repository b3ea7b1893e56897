package cluster

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// updateTo returns an update of db with a new system.
func (s *scene) updateTo(spec *blixardv1.VMSpec, reused ...string) *logv1.UpdateVMOp {
	spec = clone(spec)
	spec.GetFlake().StorePath += fmt.Sprint("-", s.VM("db").SpecGeneration)
	return &logv1.UpdateVMOp{Name: "db", Spec: spec, Restart: true, ReuseOriginals: reused}
}

func TestRenamedImageReplacesDataOnlyByName(t *testing.T) {
	s := nixScene(t)
	s.runVM("db", flakeListing("var.img"))
	s.refuseWith(s.updateTo(flakeListing("data.img")), "would get data.img, which is new, and no longer has its data in var.img")

	s.accept(s.updateTo(flakeListing("data.img"), "data.img"))
	s.observe("db")
	s.accept(s.updateTo(flakeListing("data.img")))
	s.observe("db")
	s.accept(&logv1.RollbackVMOp{Name: "db", SpecGeneration: 1, Restart: true})
}

func TestShareIsReplacedOnlyByName(t *testing.T) {
	s := dbWithSharesScene(t)
	s.refuseWith(s.updateTo(flakeListing("var.img")), "no longer has its data in "+etcShare)
	s.refuseWith(s.updateTo(sharingFlake(etcShare, "/srv/moved/var")), "no longer has its data in "+varShare)

	// Another mount point takes the place of nothing.
	s.accept(s.updateTo(sharingFlake(etcShare, "/srv/media")))
}

func TestDataAreNotReplacedInTwoUpdates(t *testing.T) {
	s := importedScene(t)
	s.accept(s.updateTo(withUnusedImports()))
	s.observe("db")
	s.refuseWith(s.updateTo(dbWithVolumes("new.img")), "would get the volume new.img")

	// The disk counts also after its spec has left the history.
	for range s.retention.Generations + 1 {
		s.accept(s.updateTo(withUnusedImports()))
		s.observe("db")
	}
	s.refuseWith(s.updateTo(dbWithVolumes("new.img")), "no longer has its data in etc.img")
	s.accept(s.updateTo(dbWithVolumes("etc.img", "var.img")))
	s.observe("db")
	s.accept(s.updateTo(dbWithVolumes("etc.img", "var.img", "new.img")))
}
