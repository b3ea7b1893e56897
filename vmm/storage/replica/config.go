package replica

// Config has the sizes and limits of a session. Sizes are in bytes, and Block divides Chunk, which divides Region.
type Config struct {
	Size   uint64 // of the volume
	Block  uint64 // the unit in which a disk fails to read
	Chunk  uint64 // the unit of comparing and catching up
	Region uint64 // the smallest unit of the activity log
	Run    uint64 // chunks in one message of a catch-up or a scrub, 1 to 64
	// MaxLogged is the most regions in an activity log, at least 1. A log that needs more doubles their size.
	MaxLogged int
	// Window is the number of messages of a catch-up that may be unanswered.
	Window int
	// Backlog is the size of the unanswered messages in a stream above which writes must wait. It bounds the memory.
	Backlog uint64
	// MinUnsynced and MaxUnsynced bound the limit for the data that a mirror has not synced yet.
	MinUnsynced, MaxUnsynced uint64
	// HasGuest is false for a session that only repairs copies.
	HasGuest bool
}

// DefaultConfig returns the configuration of real block servers.
func DefaultConfig(size uint64) Config {
	return Config{
		Size:        size,
		Block:       4 << 10,
		Chunk:       64 << 10,
		Region:      4 << 20,
		Run:         16,
		MaxLogged:   512,
		Window:      4,
		Backlog:     16 << 20,
		MinUnsynced: 1 << 20,
		MaxUnsynced: 64 << 20,
	}
}

// Times are nanoseconds.
const (
	second = int64(1e9)

	// Timeout is how long a flush, or any message, waits for a counted mirror before the writer proposes its Drop.
	//
	// Timeout exceeds longestUnsuspendedOutage, because a Drop can't be taken back: the host would report it as soon
	// as the network returns.
	Timeout = 4 * second
	// reconcileTimeout is how long a start after a crash waits for a mirror that keeps answering.
	reconcileTimeout = 10 * second
	// silenceTimeout ends the stream to a mirror that is not counted. Nothing waits for such a mirror, and a new
	// stream would repeat what it has not synced.
	silenceTimeout = 12 * second
	// stallTime is how long a mirror may make no progress before the writer reports that.
	stallTime = 15 * second

	// A read that has failed is repeated ever more rarely, because the guest may wait seconds for each attempt.
	minRetryDelay = 15 * second
	maxRetryDelay = 6 * 3600 * second

	// checkpointInterval bounds how far a copy can go back in time and pass for one that has lost its power.
	checkpointInterval = second
	// holdTime is how long a region stays in the activity log after its last write, at least. Each return of a region
	// costs a sync of the label.
	holdTime = 5 * second
)
