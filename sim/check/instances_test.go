package check

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/sim/world"
)

func TestTwoInstancesFailTheRun(t *testing.T) {
	w := newEnv(t)
	for _, m := range w.Machines[:2] {
		m.PowerOn()
		d := &world.Dir{UID: "1-2"}
		d.Guest = &world.Guest{Dir: d, Machine: m}
		d.Guest.Instance.UID = d.UID
		m.Dirs.Set(d.UID, d)
		m.Guests = append(m.Guests, d.Guest)
		world.Emit(w.World, world.GuestStarted{Guest: d.Guest})
	}
	if w.Failure == nil || !strings.Contains(w.Failure.Text, "n1:") || !strings.Contains(w.Failure.Text, "n2:") {
		t.Fatalf("two instances are not seen: %v", w.Failure)
	}
}

func TestSecondForkFailsTheRun(t *testing.T) {
	w := newEnv(t)
	guest := &world.Guest{Dir: &world.Dir{UID: "1-2"}, Machine: w.Machines[0]}
	guest.Instance.UID = guest.Dir.UID
	ck := &instancesChecker{}
	ck.subscribe(w)

	ck.onGuestStart(w, guest)
	if w.Failure != nil {
		t.Fatal(w.Failure)
	}

	world.Emit(w.World, world.ClusterLost{})
	ck.onGuestStart(w, guest)
	if w.Failure == nil {
		t.Error("the second fork is not seen")
	}
}
