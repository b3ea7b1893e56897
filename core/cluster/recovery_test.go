package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestOldVMsWaitForConfirmation(t *testing.T) {
	s := webScene(t, statelessSpec()).restored()
	s.rejoin("ant")
	s.addVM("new", statelessSpec())
	s.wantHost("new", "ant")

	// Neither of these commands implies the confirmation.
	s.accept(&logv1.ConfirmOffOp{Name: "bee"})
	s.accept(&logv1.RemoveNodeOp{Name: "bee", Lost: true, Off: true})
	s.wantVM("web", fields{"Placement": nil, "Status.Reason": vocab.RestoreUnconfirmed})
	s.refuse(&logv1.ConfirmOldOffOp{NodeIds: []uint64{FirstID}}, codePrecondition, text.MachineNotListed, "bee")

	s.confirmOld()
	s.wantHost("web", "ant")
	s.refuse(&logv1.ConfirmOldOffOp{}, codePrecondition, text.NothingToConfirm)
}

func TestSecondRestoreListsMachinesOfTheFirst(t *testing.T) {
	s := newScene(t, "ant").restored().restored(fields{"Node.Name": "second"})

	var names []string
	for _, n := range s.Meta().Recovery.OldMachines {
		names = append(names, n.Name)
	}
	wantValues(t, names, "server", "ant", "heir")
}

func TestPlacedVMJoinsNoBridgeBeforeConfirmation(t *testing.T) {
	old := webScene(t, statelessSpec())
	old.request(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Cidr: "10.1.2.0/24", Bridge: "br0"}})
	s := old.restored()
	s.addHost("cat", fields{"Bridges": true})
	s.addVM("new", statelessSpec(fields{"Interfaces": []*blixardv1.Interface{networkInterface("default")}}))
	s.wantHost("new", "cat")
	join := &logv1.UpdateVMOp{Name: "new", Spec: statelessSpec(fields{"Interfaces": []*blixardv1.Interface{networkInterface("lan")}})}
	s.refuse(join, codePrecondition, text.NetworkBeforeConfirmation, "new")
	s.confirmOld()
	s.accept(join)
}
