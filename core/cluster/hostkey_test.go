package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func hostKeyOp(vm, public string) *logv1.SetHostKeyOp {
	return &logv1.SetHostKeyOp{Key: &logv1.HostKey{Vm: vm, PublicKey: public, AgeRecipient: "age1", Encrypted: []byte{7}}}
}

func TestHostKeyIsValidatedAndReplacedOnlyByName(t *testing.T) {
	s := equippedScene(t)
	longest := strings.Repeat("k", maxHostKeyBytes-5)
	s.refuseInvalid(hostKeyOp("-", "public"), "name")
	for _, op := range []*logv1.SetHostKeyOp{hostKeyOp("web", ""), hostKeyOp("web", longest+"k"), {Key: &logv1.HostKey{Vm: "web", PublicKey: "public"}}} {
		s.refuseField(op, codeInvalid, "key", text.HostKeyInvalid)
	}
	s.accept(hostKeyOp("web", longest))
	next := hostKeyOp("web", "next")
	wantAccepted(t, s.ignore(next))
	next.Replaces = longest
	s.accept(next)
	wantProto(t, s.HostKey("web"), next.Key)
}

func TestVMRunsOnTargetOnlyDuringItsMove(t *testing.T) {
	s := equippedScene(t)
	type hosts struct{ source, target bool }
	wantHosts := func(when string, vm *logv1.VM, want hosts) {
		t.Helper()
		wantRule(t, when+", the VM runs on the source", RunsOn(vm, s.id("ant")), want.source)
		wantRule(t, when+", the VM runs on the target", RunsOn(vm, s.id("bee")), want.target)
		wantRule(t, when+", the VM runs on a third node", RunsOn(vm, FirstID), false)
	}

	wantHosts("before the move", s.runVM("web", imageSpec()), hosts{source: true})
	wantHosts("during the move", s.accept(&logv1.MigrateVMOp{Name: "web"}).GetVm(), hosts{source: true, target: true})
	s.advanceToSwitch()
	wantHosts("after the switch", s.VM("web"), hosts{target: true})
}
