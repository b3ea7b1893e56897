package testtier

import "runtime"

// AllocatedBytes returns how much this process allocates during a call. The test must not be parallel.
func AllocatedBytes(call func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	call()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}
