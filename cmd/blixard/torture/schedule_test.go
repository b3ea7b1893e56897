package torture

import (
	"reflect"
	"testing"
	"time"
)

var testKinds = []Kind{
	{Name: "kill"},
	{Name: "cut", Longest: 30 * time.Second},
	{Name: "hang", Longest: time.Minute},
	{Name: "drain", Longest: 20 * time.Second},
	{Name: "restore", Longest: 10 * time.Second, Alone: true},
}

func TestSeedFixesTheSchedule(t *testing.T) {
	long := Schedule(7, time.Hour, testKinds)
	short := Schedule(7, 10*time.Minute, testKinds)
	if !reflect.DeepEqual(short, long[:len(short)]) {
		t.Error("the longer schedule of a seed begins with other storms")
	}
	if reflect.DeepEqual(long, Schedule(8, time.Hour, testKinds)) {
		t.Error("two seeds have the same schedule")
	}
}

func TestFaultsOfAStormOverlap(t *testing.T) {
	overlaps := 0
	for _, storm := range Schedule(7, time.Hour, testKinds) {
		for i := 1; i < len(storm.Faults); i++ {
			overlaps++
			if earlier := (Storm{Faults: storm.Faults[:i]}); storm.Faults[i].Delay >= earlier.Length() {
				t.Errorf("fault %d begins after all earlier ones have ended: %+v", i, storm)
			}
		}
	}
	if overlaps < 50 {
		t.Errorf("only %d faults of an hour overlap another", overlaps)
	}
}

func TestNothingOverlapsAFaultThatIsAlone(t *testing.T) {
	var end time.Duration
	for _, storm := range Schedule(7, time.Hour, testKinds) {
		if storm.At <= end {
			t.Errorf("a storm begins at %v, and the one before ends at %v", storm.At, end)
		}
		end = storm.At + storm.Length()

		for _, fault := range storm.Faults {
			if fault.Alone && len(storm.Faults) > 1 {
				t.Errorf("%s has company: %+v", fault.Name, storm)
			}
		}
	}
}

func TestInstallationsEndEarly(t *testing.T) {
	const installs = 15
	for name, c := range map[string]struct{ storms, want int }{
		"a long run has one in each storm":       {storms: 40, want: 1},
		"a remainder needs no later storm":       {storms: 8, want: 4},
		"a short run has all in its first storm": {storms: 2, want: installs},
	} {
		if got := InstallsInStorm(installs, c.storms); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestEachKindOccursBeforeAnyRepeats(t *testing.T) {
	var names []string
	for _, storm := range Schedule(7, time.Hour, testKinds) {
		for _, fault := range storm.Faults {
			names = append(names, fault.Name)
		}
	}

	seen := map[string]bool{}
	for _, name := range names[:len(testKinds)] {
		seen[name] = true
	}
	if len(seen) != len(testKinds) {
		t.Errorf("the schedule begins with %v", names[:len(testKinds)])
	}
}
