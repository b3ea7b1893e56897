package disktest

import "github.com/blixard/blixard/core"

// Harness is one disk under test, across several runs. All calls come from one goroutine. A Harness
// fails the test itself if the disk cannot be opened.
//
// A run begins with Open and ends with Crash or Close. In between, the test calls Settle and the
// disk's Write, with Seq starting at 1. A test may end during a run, so a harness should release its
// resources in t.Cleanup.
//
// With a simulated disk, Write queues an event, Settle runs the queue until it is empty, and Crash
// drops the remaining events.
type Harness interface {
	// Open begins a run with the contents left by the previous one. The first run has an empty disk.
	Open() (core.Disk, core.DiskContents)
	// Settle returns when all batches of this run have been reported.
	Settle()
	// Reports returns the Seq of every core.Wrote of this run, in order. After Crash, it must return
	// exactly the reports of the crashed run.
	Reports() []uint64
	// Crash ends the run like kill -9 or a power loss. The random value choice should select the moment,
	// and how many unreported batches survive.
	Crash(choice uint64)
	// Close ends the run cleanly, and keeps all written batches.
	Close()
}
