package e2e

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/testtier"
)

func TestWitnessDetectsOverlap(t *testing.T) {
	t.Parallel()
	c := &Cluster{t: t, dir: t.TempDir()}
	write := func(lines string) { os.WriteFile(c.witnessFile(), []byte(lines), 0o600) }
	passes := func() bool {
		checked := &Cluster{t: &quiet{TB: t}, dir: c.dir}
		checked.checkNeverTwo()
		return !checked.t.(*quiet).failed
	}
	write("1-1 1 a 100 /x\n1-1 1 a 200 /x\n1-1 2 b 201 /y\n2-2 1 c 150 /y\n")
	if !passes() {
		t.Error("lives one after the other are no fault")
	}
	write("1-1 1 a 100 /x\n1-1 2 b 150 /y\n1-1 1 a 200 /x\n")
	if passes() {
		t.Error("overlapping lives were not seen")
	}
	write("1-1 1 a 100 /x\n1-1 2 b 150 /y\n1-1 2 b 160 /y\n1-1 3 d 170 /y\n1-1 1 a 200 /x\n")
	if passes() {
		t.Error("a short life within a long one was not seen")
	}
}

func TestTimeLimitsGrowWithTheLoad(t *testing.T) {
	for name, test := range map[string]struct {
		limit        time.Duration
		tasksPerCore float64
		want         time.Duration
	}{
		"an idle machine keeps the limit":    {time.Minute, 0.2, time.Minute},
		"three tasks on a core triple it":    {time.Minute, 3, 3 * time.Minute},
		"a test that hangs still ends":       {time.Minute, 50, bootTimeout},
		"a very long limit is not shortened": {time.Hour, 3, time.Hour},
	} {
		if got := stretchBy(test.limit, test.tasksPerCore); got != test.want {
			t.Errorf("%s: the limit is %s, want %s", name, got, test.want)
		}
	}
}

// quiet records an expected failure instead of failing the test.
type quiet struct {
	testing.TB
	failed bool
}

func (q *quiet) Errorf(string, ...any) { q.failed = true }

func TestDumpHypervisorsShowsGuestState(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 1)
	create := pushGuest(c)
	c.Must(create("a")...)
	n := c.Node(1)
	n.Kill()
	text := n.dumpHypervisors()
	for _, want := range []string{"VM status: running", "CPU#0", "RIP=", "user "} {
		if !strings.Contains(text, want) {
			t.Errorf("the dump lacks %q:\n%s", want, text)
		}
	}
}
