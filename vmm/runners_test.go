package vmm

import "testing"

func TestRunnersKeepBootedAndCurrentPath(t *testing.T) {
	r := Runners{}.WithBooted("/a", 3)
	wantEqual(t, r, Runners{Booted: "/a", Current: "/a", Generation: 3})
	wantEqual(t, r.Paths(), []string{"/a"})
	wantEqual(t, r.WithBooted("/z", 2), Runners{Booted: "/z", Current: "/a", Generation: 3})

	r = r.WithBuilt("/b", 4).WithBuilt("/c", 5).WithBuilt("/c", 6)
	wantEqual(t, r, Runners{Booted: "/a", Current: "/c", Generation: 6})
	wantEqual(t, r.Paths(), []string{"/a", "/c"})
	wantEqual(t, []string{r.ForGeneration(5), r.ForGeneration(6)}, []string{"", "/c"})
}
