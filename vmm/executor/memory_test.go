package executor

import "testing"

// Under systemd, the kernel lets a user write 100 to the oom_score_adj of a hypervisor, but not 99.
func TestUnprivilegedScoreIsOneThatUsersMaySet(t *testing.T) {
	cases := []struct {
		name      string
		adj, want int
	}{
		{"no reservation", 0, 1000},
		{"a quarter of the limit", -250, 750},
		{"the only VM of a host", -901, 100},
	}
	for _, c := range cases {
		if got := unprivilegedScore(c.adj); got != c.want {
			t.Errorf("%s: got %d, want %d", c.name, got, c.want)
		}
	}
}
