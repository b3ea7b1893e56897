package record

// Units of time, in nanoseconds. Pure code may not import package time.
const (
	Millisecond = 1e6
	Second      = 1e9
)
