package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// takeOverScene returns two hosts, and the VM web without any disk, which takes over a directory of bee.
func takeOverScene(t *testing.T) *scene {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.CreateVMOp{Name: "web", Spec: flakeSpec(&blixardv1.MicrovmConfig{}), TakeOver: &logv1.TakeOver{Node: "bee"}})
	return s
}

func TestVMWithoutDisksStaysOnTheHostOfItsTakeOverUntilItHasRun(t *testing.T) {
	s := takeOverScene(t)
	s.observe("web", fields{"Phase": logv1.Phase_PHASE_FAILED, "NeverRun": true, "Failures": startTries})
	s.wantVM("web", fields{"Placement.Node": "bee", "Placement.Leaving": false})

	s.observe("web")
	wantEqual(t, record.IsTiedByShare(s.VM("web")), false)
}

func TestDrainDoesNotMoveAVMBeforeItsTakeOver(t *testing.T) {
	s := takeOverScene(t)
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.wantVM("web", fields{"Placement.Node": "bee", "Placement.Leaving": false})
}

func TestFirstImageThatIsAddedDuringATakeOverIsTakenOver(t *testing.T) {
	s := takeOverScene(t)
	s.accept(updateCmd("web", flakeWithVolumes(0, "var.img")))
	wantEqual(t, s.ownVolume(s.VM("web"), "var.img").GetPending().GetTakeOver(), "/var/lib/microvms/web")
}

func TestOnlyAUserGivesUpTheTakeOverOfARemovedHost(t *testing.T) {
	s := takeOverScene(t)
	s.fence("bee", epochFenced, epochFencedLong)
	s.accept(&logv1.RemoveNodeOp{Name: "bee", Lost: true})
	s.apply(&logv1.PlaceOp{Replan: true})
	s.wantVM("web", fields{"Placement": nil})

	s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true})
	s.wantVM("web", fields{"Placement.Node": "ant"})
	wantEqual(t, record.IsTiedByShare(s.VM("web")), false)
}
