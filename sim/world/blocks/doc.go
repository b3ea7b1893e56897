// Package blocks simulates the copies of replicated volumes: files with caches, the block servers that run the
// production replica.Writer and replica.Receiver, the streams between them, and the writes of guests.
//
// A file has a few sectors. At a power cut, each sector keeps any value that it has had since its last sync.
// A stream delivers in order, but may be slow or break, and may still deliver after its writer has hung up.
// A [Ledger] has the values that the guests of a volume may rightly find.
//
// The package has no queue of its own: see [Host]. [RunModel] has a small model of the cluster,
// in which leases fail.
package blocks

import (
	"math/rand/v2"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Host is the machine of a copy.
type Host interface {
	// BootTime returns a monotonic time in nanoseconds.
	BootTime() int64
	Random() *rand.Rand
	// RunLater calls f after a delay in nanoseconds, when the machine is awake. A power loss may drop the call.
	RunLater(after int64, f func())
	// Draw reports whether the failpoint with a name in [Failpoints] occurs, and returns its duration.
	Draw(name string, lo, hi time.Duration) (time.Duration, bool)
	// Find returns the copy of the same volume at a peer's address, or nil.
	Find(*logv1.CopyPeer) *Copy
	// Reaches reports whether bytes pass between this host and the receiver of another one now.
	Reaches(Host) bool
	// DrawLinkDelay returns the nanoseconds that a bad link of this host adds to the way of some bytes.
	DrawLinkDelay() int64
	// Changed follows each change of Copy.Report or Copy.Error.
	Changed()
}

// Failpoints lists the faults that the package draws.
var Failpoints = []string{"BlocksLate", "BlocksBreak", "BlocksGarbled", "SyncSlow", "SyncFails", "CopyFull", "CopyFails"}
