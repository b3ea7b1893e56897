package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// testedDisk is a DiskTester with a clock, and with a desired state for the volume "data".
type testedDisk struct {
	DiskTester
	now int64
}

func (d *testedDisk) request(test *logv1.DiskTest) {
	d.SetDesired(d.now, []*logv1.DesiredVolume{{Uid: "data", Replication: &logv1.DesiredReplication{DiskTest: test}}})
}

// hangs is the condition of a disk that gives no result.
const hangs DiskCondition = 0

func (d *testedDisk) stay(condition DiskCondition, duration int64) {
	for range duration / second {
		d.now += second
		d.Plan(d.now, Context{NextID: func() uint64 { return 1 }})
		if d.isTesting && condition != hangs {
			d.Finish(d.now, condition)
		}
	}
}

func TestDiskPassesOnlyWithFreshAndSteadyResults(t *testing.T) {
	for _, c := range []struct {
		name string
		then func(*testedDisk)
		want uint64
	}{
		{"the request is repeated", func(d *testedDisk) { d.request(&logv1.DiskTest{Id: 7, NeedsSpace: true}) }, 7},
		{"another test is requested", func(d *testedDisk) { d.request(&logv1.DiskTest{Id: 8}) }, 0},
		{"the disk fills up", func(d *testedDisk) { d.stay(DiskLacksSpace, second) }, 0},
		{"the disk fails", func(d *testedDisk) { d.stay(DiskFails, second) }, 0},
		{"the disk begins to hang", func(d *testedDisk) { d.stay(hangs, diskResultLifetime+second) }, 0},
		{"a hang has just ended", func(d *testedDisk) {
			d.stay(hangs, diskSteadyTime)
			d.stay(DiskHasSpace, 5*second)
		}, 0},
		{"a test needs no space", func(d *testedDisk) {
			d.request(&logv1.DiskTest{Id: 8})
			d.stay(DiskLacksSpace, diskSteadyTime)
		}, 8},
	} {
		t.Run(c.name, func(t *testing.T) {
			disk := &testedDisk{}
			disk.request(&logv1.DiskTest{Id: 7, NeedsSpace: true})
			disk.stay(DiskHasSpace, diskSteadyTime)

			c.then(disk)
			if got := disk.Passed(disk.now)["data"]; got != c.want {
				t.Errorf("the disk passes the test %d, want %d", got, c.want)
			}
		})
	}
}
