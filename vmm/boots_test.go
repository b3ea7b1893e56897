package vmm

import "testing"

func TestLeastRecentlyUsedBootIsEvicted(t *testing.T) {
	boots := []Boot{{"a", 30}, {"b", 10}, {"c", 20}, {"d", 20}}
	wantEqual(t, BootToEvict(boots, "a", 4), "")
	wantEqual(t, BootToEvict(boots, "a", 3), "b")
	wantEqual(t, BootToEvict(boots, "b", 3), "c")
	wantEqual(t, BootToEvict(boots[:1], "a", 0), "")
}
