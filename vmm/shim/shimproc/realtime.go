package shimproc

import (
	"os"
	"runtime"
	"runtime/debug"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// A shim that is later than shim.FreezeMargin is killed with its VM. This file keeps busy guests and a busy disk from
// delaying it. Most steps need privileges, and a shim without them is still safe, so their errors are ignored.

// becomeRealtime raises the priority of this process, and locks its memory.
func becomeRealtime() {
	raisePriority()

	// MCL_ONFAULT locks only the pages that are in use anyway.
	_ = unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT)
	go pinExecutable()
}

// raisePriority raises all threads, because the loop can wait for any of them in Go's runtime. Later threads inherit
// the priority. A real-time policy is not used: many cgroups refuse it, and guests decide how much output is copied.
func raisePriority() {
	threads, _ := os.ReadDir("/proc/self/task")
	for _, thread := range threads {
		if id, err := strconv.Atoi(thread.Name()); err == nil {
			_ = unix.Setpriority(unix.PRIO_PROCESS, id, minNice)
		}
	}

	// The session of a shim that was started by hand contains other programs.
	if session, err := unix.Getsid(0); err != nil || session != unix.Getpid() {
		return
	}
	if autogroup, err := unix.Open("/proc/self/autogroup", unix.O_WRONLY|unix.O_CLOEXEC, 0); err == nil {
		_, _ = unix.Write(autogroup, []byte(strconv.Itoa(minNice)))
		_ = unix.Close(autogroup)
	}
}

// pinExecutable keeps the program in the page cache, because the code of a freeze may run for the first time after
// months. All shims share these pages. Locking the program's own mappings would give each shim a copy of its data.
func pinExecutable() {
	fd, err := unix.Open(shim.Self, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(fd)

	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return
	}
	if content, err := unix.Mmap(fd, 0, int(st.Size), unix.PROT_READ, unix.MAP_SHARED); err == nil {
		_ = unix.Mlock(content)
	}
}

// shieldLoopFromFork lets the loop run while a child waits for its program to be read from the disk. Go's fork keeps
// its processor until the exec, and so would also block a garbage collection that has stopped all other goroutines.
func shieldLoopFromFork() (restore func()) {
	processors := runtime.GOMAXPROCS(2)
	gcPercent := debug.SetGCPercent(-1)
	return func() {
		debug.SetGCPercent(gcPercent)
		runtime.GOMAXPROCS(processors)
	}
}
