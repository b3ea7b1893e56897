package member

import "testing"

func TestSameMachine(t *testing.T) {
	ids := func(s ...string) []string { return s }
	for _, c := range []struct {
		name    string
		was, is []string
		want    bool
	}{
		{"nothing known", nil, nil, false},
		{"nothing in common", ids("dmi:1"), ids("mac:1"), false},
		{"same board", ids("dmi:1"), ids("dmi:1"), true},
		{"another board", ids("dmi:1"), ids("dmi:2"), false},
		{"the daemon is not root any more", ids("dmi:1", "mac:1"), ids("mac:1"), true},
		{"a board with a serial number of many", ids("dmi:1", "mac:1"), ids("dmi:1", "mac:2"), false},
		{"one of two cards has failed", ids("dmi:1", "mac:1", "mac:2"), ids("dmi:1", "mac:2"), true},
		{"only a card has moved", ids("mac:1", "mac:2"), ids("mac:2", "mac:3"), false},
		{"one of two board numbers is unreadable", ids("dmi:1", "dmi:2"), ids("dmi:2"), true},
		{"a card more", ids("mac:1"), ids("mac:1", "mac:2"), true},
	} {
		if got := sameMachine(c.was, c.is); got != c.want {
			t.Errorf("%s: %t", c.name, got)
		}
	}
}
