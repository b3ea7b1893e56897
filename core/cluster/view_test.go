package cluster

import (
	"cmp"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestActiveVMOfUnresponsiveHostIsShownAsUnreachable(t *testing.T) {
	const (
		running     = logv1.Phase_PHASE_RUNNING
		unreachable = logv1.Phase_PHASE_UNREACHABLE
	)
	s := equippedScene(t)
	vm := s.runVM("web", snapshotSpec())
	wantShown := func(phase logv1.Phase, want *logv1.VMStatus) {
		t.Helper()
		stored := copyVM(s.VM("web"))
		stored.Status = &logv1.VMStatus{Phase: phase}
		wantProto(t, s.WithDerivedStatus(stored).Status, cmp.Or(want, stored.Status))
		wantProto(t, stored.Status, &logv1.VMStatus{Phase: phase})
	}
	wantShown(running, nil)
	s.apply(&logv1.SuspectOp{NodeId: s.id("ant"), Epoch: vm.Placement.Epoch, Suspect: true})
	since := " " + text.SinceTime.With(s.node("ant").Host.SilentSince.AsTime().Format(time.DateTime)+" UTC")
	wantShown(running, &logv1.VMStatus{Phase: unreachable, Reason: "HostSilent", Message: fmt.Sprintf("the host ant has not responded%s; the last known state was running", since)})
	for _, phase := range []logv1.Phase{logv1.Phase_PHASE_STOPPED, logv1.Phase_PHASE_FAILED, unreachable} {
		wantShown(phase, nil)
	}
	s.fence("ant", epochFenced)
	s.bootAs("ant", "second", "other")
	wantShown(unreachable, &logv1.VMStatus{Phase: unreachable, Reason: "HostRefused", Message: "the host ant responds, but gets no lease: " + s.Refused(s.node("ant"))})
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	wantShown(logv1.Phase_PHASE_DELETING, &logv1.VMStatus{Phase: logv1.Phase_PHASE_DELETING, Message: text.DeletionWaitsForHost.With("ant")})
}

func TestOneReturnsVMWithHostAndHistory(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	vm := s.accept(updateCmd("web", snapshotSpec())).GetVm()
	s.apply(&logv1.SuspectOp{NodeId: s.id("ant"), Epoch: vm.Placement.Epoch, Suspect: true})
	one := s.VMDetails("web")
	wantProto(t, one.VM, s.WithDerivedStatus(vm))
	wantProto(t, one.Node, s.node("ant"))
	wantList(t, one.History, s.History("web")[0])
	wantEqual(t, reflect.DeepEqual(s.VMDetails("none"), &VMDetails{Revision: s.index}), true)
}

func TestVMsAreListedByNameAndByHost(t *testing.T) {
	s := equippedScene(t)
	web2 := s.runVM("web2", onHost("ant", imageSpec()))
	web := s.runVM("web", onHost("ant", imageSpec()))
	db := s.runVM("db", onHost("bee", imageSpec()))
	for after, want := range map[string][]*logv1.VM{"": {db, web, web2}, "w": {web, web2}, "web": {web2}, "web2": nil} {
		wantList(t, listOf(func(f func(*logv1.VM) bool) { s.VMs(after, f) }), want...)
	}
	wantList(t, listOf(func(f func(*logv1.VM) bool) { s.Placed(s.id("ant"), f) }), web2, web)
}

func TestStartOnShutDownHostShowsTheShutdown(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.editVM("web", fields{"Status.Phase": logv1.Phase_PHASE_PENDING, "Status.Reason": "StartAsked"})
	s.editNode("ant", fields{"Host.Shutdown": &logv1.Shutdown{Index: 1, Complete: true}, "Host.Suspect": true})
	wantFields(t, s.WithDerivedStatus(s.VM("web")), fields{"Status.Reason": vocab.HostShutdown})
}
