package check

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/sim/world"
)

func TestTwoCopiesFailTheRun(t *testing.T) {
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
		t.Fatalf("two copies are not seen: %v", w.Failure)
	}
}
