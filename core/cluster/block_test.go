package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func takeOverOnBee(name string, config *blixardv1.MicrovmConfig) *logv1.CreateVMOp {
	return &logv1.CreateVMOp{Name: name, Spec: flakeSpec(config), TakeOver: &logv1.TakeOver{Node: "bee", Directory: "/srv/vms/mail"}}
}

func TestBlockIsLiftedOnlyWhenNoInstanceCanRun(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(takeOverOnBee("web", &blixardv1.MicrovmConfig{}))
	s.observe("web")
	wantEqual(t, s.CheckUnblock("microvm@mail").GetReason(), text.BlockHasVM.Name)
	wantEqual(t, s.CheckUnblock("microvm@other").GetReason(), "")

	stopped := s.fork()
	stopped.accept(&logv1.PowerOp{Name: "web"})
	wantEqual(t, stopped.CheckUnblock("microvm@mail").GetReason(), text.BlockHasVM.Name)

	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.suspect("bee", true)
	wantEqual(t, s.CheckUnblock("microvm@mail").GetReason(), text.BlockHasDeletedVM.Name)
	s.fence("bee", epochOff)
	wantEqual(t, s.CheckUnblock("microvm@mail").GetReason(), "")
}

func TestBlockStaysForANixOSVMWithTheNameOfTheService(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVM("mail", flakeSpec(&blixardv1.MicrovmConfig{}))
	s.addVM("wiki", statefulSpec())
	wantEqual(t, s.CheckUnblock("microvm@mail").GetReason(), text.BlockHasVM.Name)
	wantEqual(t, s.CheckUnblock("microvm@wiki").GetReason(), "")
}

func TestBlockStaysUntilARestoreIsConfirmed(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.apply(&logv1.RestoreOp{Node: &logv1.AddNodeOp{Name: "new", Address: "new:1", Server: true, MaxClusterVersion: MaxClusterVersion}})
	wantEqual(t, s.CheckUnblock("microvm@mail").GetReason(), text.BlockAwaitsRestore.Name)
}

func TestTakeOverNeedsAHostThatBlocks(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.editNode("bee", fields{"MaxClusterVersion": 1})
	s.refuseField(takeOverOnBee("web", &blixardv1.MicrovmConfig{}), codePrecondition, "take_over.node", text.TakeOverOnOldHost, "bee")
}

func TestHostOfOldServiceIsNeverALaterHost(t *testing.T) {
	for name, test := range map[string]struct {
		config    *blixardv1.MicrovmConfig
		afterMove string
	}{
		"a VM with disks":   {config: &blixardv1.MicrovmConfig{OtherStorage: []string{"state"}}, afterMove: "bee"},
		"a VM without data": {config: &blixardv1.MicrovmConfig{Stateless: true}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, "ant", "bee")
			s.accept(takeOverOnBee("web", test.config))
			s.observe("web")
			wantEqual(t, s.VM("web").TakeOver, "")
			wantEqual(t, s.HostOfOldService(s.VM("web")).GetName(), "bee")

			s.editVM("web", fields{"Placement.NodeId": s.id("ant"), "Placement.Incarnation.Index": s.index})
			wantEqual(t, s.HostOfOldService(s.VM("web")).GetName(), test.afterMove)
		})
	}
}
