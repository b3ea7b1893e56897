//go:build linux && amd64

package main

import (
	"fmt"
	"os"
	"time"
)

// slowMonitor makes the monitor thread of this process sleep until the kernel's next tick. The monitor sleeps for 20 µs at
// a time, and each sleep programs the guest's timer and switches threads twice. After a failure, the guest is only slower.
func slowMonitor() {
	const slack = 4 * time.Millisecond

	tasks, err := os.Open("/proc/self/task")
	if err != nil {
		return
	}
	defer tasks.Close()

	// Threads are listed in the order of their creation, and the runtime creates the monitor after the main thread.
	threads, _ := tasks.Readdirnames(2)
	if len(threads) < 2 {
		return
	}
	monitor := threads[1]
	_ = os.WriteFile("/proc/"+monitor+"/timerslack_ns", fmt.Append(nil, slack.Nanoseconds()), 0)
}
