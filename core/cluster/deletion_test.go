package cluster

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	dayMs  = 24 * 3600_000
	weekMs = 7 * dayMs
)

func TestVolumeOfDeletedVMIsPurgedOnlyByARequestThatMeansIt(t *testing.T) {
	const (
		requested = logv1.DeletionCause_DELETION_CAUSE_REQUESTED
		purged    = logv1.DeletionCause_DELETION_CAUSE_PURGED
	)
	for name, c := range map[string]struct {
		requests []*logv1.DeleteVMOp
		want     logv1.DeletionCause
	}{
		"a purge with the volumes":          {[]*logv1.DeleteVMOp{{Volumes: true, Purge: true}}, purged},
		"a later purge with the volumes":    {[]*logv1.DeleteVMOp{{Volumes: true}, {Volumes: true, Purge: true}}, purged},
		"a later purge without the volumes": {[]*logv1.DeleteVMOp{{Volumes: true}, {Purge: true}}, requested},
		"an earlier purge without them":     {[]*logv1.DeleteVMOp{{Purge: true}, {Volumes: true}}, requested},
	} {
		t.Run(name, func(t *testing.T) {
			s := copiesScene(t)
			for _, op := range c.requests {
				op.Name = "db"
				s.accept(op)
			}
			s.observe("db", asRemoved)

			volume := s.Volume("data")
			wantEqual(t, volume.GetDeleting().GetCause(), c.want)
			wantProto(t, volume.Copies[0].GetRemoving().GetDeletion(), volume.GetDeleting())
		})
	}
}

func TestMirrorThatIsOutOfSyncGoesToTrashAsOutdated(t *testing.T) {
	s := copiesScene(t)
	s.changeInSyncCopies("data", dropCopy, "bee")
	s.accept(&logv1.DeleteVMOp{Name: "db", Volumes: true})
	s.observe("db", asRemoved)

	wantEqual(t, s.Volume("data").Copies[0].GetRemoving().GetDeletion().GetOutdated(), true)
}

func TestLayerThatWasOnceKeptGoesToTrash(t *testing.T) {
	for name, c := range map[string]struct {
		isTemporary []bool // in each generation
		want        logv1.DeletionCause
	}{
		"always temporary": {[]bool{true}, logv1.DeletionCause_DELETION_CAUSE_PURGED},
		"kept for a while": {[]bool{true, false, true}, logv1.DeletionCause_DELETION_CAUSE_REQUESTED},
	} {
		t.Run(name, func(t *testing.T) {
			spec := func(isTemporary bool) *blixardv1.VMSpec {
				return edited(containerSpec(&blixardv1.ContainerImage{Reference: "web", SizeBytes: 200 << 20}),
					fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER, "DeleteAfterEnd": isTemporary})
			}
			s := containerScene(t, "/data")
			layer := s.ownVolume(s.runVM("app", spec(c.isTemporary[0])), bootspec.WritableLayerDisk)
			for _, isTemporary := range c.isTemporary[1:] {
				s.accept(updateCmd("app", spec(isTemporary)))
			}

			s.deleteAndAck("app")
			wantEqual(t, s.Volume(layer.Name).GetDeleting().GetCause(), c.want)
		})
	}
}
