package vmm

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// DiskCondition is the result of a TestDisk.
type DiskCondition uint8

const (
	// DiskFails means that the write has returned an error.
	DiskFails DiskCondition = iota + 1
	// DiskLacksSpace means that the disk works, but a guest that was paused for lack of space would not continue on it.
	DiskLacksSpace
	// DiskHasSpace means that the disk works, and has enough free space.
	DiskHasSpace
)

const (
	// diskTestInterval is the pause between a result and the next TestDisk.
	diskTestInterval = second
	// diskResultLifetime is how long a result counts without a newer one.
	diskResultLifetime = 3 * second
	// diskSteadyTime is how long a disk must succeed before it passes. Disks on one storage array recover together,
	// and the writer's host needs up to 5 s to notice that. Its report must arrive first, or a working guest is killed.
	diskSteadyTime = 15 * second
)

// DiskTester carries out the DiskTests in the desired volumes of a host. The zero value has none.
type DiskTester struct {
	tests      map[string]*diskTest // by the uid of the volume
	isTesting  bool                 // a TestDisk has no result yet
	startedAt  int64                // of the newest TestDisk
	finishedAt int64                // when the newest result has arrived
}

type diskTest struct {
	request *logv1.DiskTest
	// goodSince is the time of the request, or of the last result that was bad or has ended a hang.
	goodSince int64
	hasPassed bool
}

// SetDesired takes the complete list of a host's desired volumes.
func (t *DiskTester) SetDesired(now int64, desiredVolumes []*logv1.DesiredVolume) {
	earlier := t.tests
	t.tests = map[string]*diskTest{}
	for _, volume := range desiredVolumes {
		request := volume.Replication.GetDiskTest()
		if request == nil {
			continue
		}

		test := earlier[volume.Uid]
		if test == nil || test.request.Id != request.Id {
			test = &diskTest{request: request, goodSince: now}
		}
		t.tests[volume.Uid] = test
	}
}

// Plan returns the TestDisk that is due, or nil. Only one runs at a time, because it may hang.
func (t *DiskTester) Plan(now int64, c Context) *Action {
	if len(t.tests) == 0 || t.isTesting || now < t.finishedAt+diskTestInterval {
		return nil
	}

	t.isTesting = true
	t.startedAt = now
	return &Action{ID: c.NextID(), Verb: TestDisk, Host: c.Host}
}

// Finish takes the result of the TestDisk.
func (t *DiskTester) Finish(now int64, condition DiskCondition) {
	t.isTesting = false
	t.finishedAt = now
	hasHung := now-t.startedAt > diskSteadyTime/2

	// any order: each alike
	for _, test := range t.tests {
		lacksSpace := condition == DiskLacksSpace && test.request.NeedsSpace
		if hasHung || lacksSpace || condition == DiskFails {
			test.goodSince = now
		}
		test.hasPassed = t.startedAt >= test.goodSince+diskSteadyTime
	}
}

// Passed returns the ids of the tests that the disk passes now, by the uid of their volume.
func (t *DiskTester) Passed(now int64) map[string]uint64 {
	if now-t.finishedAt > diskResultLifetime {
		return nil
	}

	passed := map[string]uint64{}
	// any order: fills a map
	for uid, test := range t.tests {
		if test.hasPassed {
			passed[uid] = test.request.Id
		}
	}
	return passed
}
