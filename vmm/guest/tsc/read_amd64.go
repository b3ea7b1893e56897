package tsc

// read returns the time stamp counter. See read_amd64.s.
func read() uint64
