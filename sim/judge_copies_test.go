package sim

import (
	"strings"
	"testing"
)

func TestJudgeCopies(t *testing.T) {
	w := newEnv(t)
	for _, m := range w.machines[:2] {
		m.powerOn()
		d := &vmDir{uid: "1-2"}
		d.guest = &guest{dir: d, m: m}
		d.guest.instance.UID = d.uid
		m.dirs.Set(d.uid, d)
		m.guests = append(m.guests, d.guest)
		Emit(w.World, GuestStarted{d.guest})
	}
	if w.failure == nil || !strings.Contains(w.failure.Text, "n1:") || !strings.Contains(w.failure.Text, "n2:") {
		t.Fatalf("two copies are not seen: %v", w.failure)
	}
}
