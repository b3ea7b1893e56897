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
	for _, c := range []struct {
		name          string
		lost, removed bool
	}{{"removed by the present cluster", false, true}, {"kept across a restore", true, false}, {"removed by the lost cluster", true, true}} {
		t.Run(c.name, func(t *testing.T) {
			w := newEnv(t)
			m := w.Machines[0]
			if m.Generation = w.Generation; c.lost {
				w.Generation++
			}
			g := &world.Guest{Dir: &world.Dir{UID: "1-2"}, Machine: m}
			g.Instance.UID = g.Dir.UID
			ck := &instancesChecker{}
			ck.subscribe(w)
			ck.onGuestStart(w, g)
			if c.removed {
				world.Emit(w.World, world.DirRemoved{Machine: m, Dir: g.Dir})
			}
			m.Generation = w.Generation
			if ck.onGuestStart(w, g); (w.Failure == nil) != (c.lost && c.removed) {
				t.Errorf("the failure is %v", w.Failure)
			}
		})
	}
}
