package testtier

import (
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SlowSyncs delays each fsync and fdatasync of this process and of its later children. A seccomp filter
// reports them, so the programs run unchanged, and their other calls keep their speed.
type SlowSyncs struct {
	rule    atomic.Pointer[syncRule]
	delayed atomic.Int64
}

type syncRule struct {
	delay time.Duration
	dirs  []string
}

// WatchSyncs returns the SlowSyncs of this process, which delay nothing yet. It must precede the start of the programs.
// The filter can't be removed, so only a benchmark or a test with a process of its own should call WatchSyncs.
func WatchSyncs(t testing.TB) *SlowSyncs {
	t.Helper()
	syncs, err := watchSyncs()
	if err != nil {
		t.Fatalf("delay syncs with a seccomp filter, which needs Linux 5.19: %v", err)
	}
	return syncs
}

// Delay makes each sync take longer, until undo is called. With dirs, it affects only the file systems that have those.
func (s *SlowSyncs) Delay(delay time.Duration, dirs ...string) (undo func()) {
	s.rule.Store(&syncRule{delay: delay, dirs: dirs})
	return func() { s.rule.Store(nil) }
}

// Delayed returns the number of syncs that Delay has affected.
func (s *SlowSyncs) Delayed() int64 { return s.delayed.Load() }

var watchSyncs = sync.OnceValues(func() (*SlowSyncs, error) {
	const (
		load   = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		jumpIf = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K

		// Without WAIT_KILLABLE_RECV, each signal would restart a sync, and with it the delay.
		flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
			unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	)
	filter := []unix.SockFilter{
		{Code: load}, // the number of the call
		{Code: jumpIf, K: unix.SYS_FSYNC, Jt: 2},
		{Code: jumpIf, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	runtime.LockOSThread() // both calls concern one thread
	defer runtime.UnlockOSThread()
	if os.Geteuid() != 0 { // root needs no such promise, and its children must behave as without the filter
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			return nil, err
		}
	}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return nil, errno
	}

	syncs := new(SlowSyncs)
	go syncs.serve(listener)
	return syncs, nil
})

// syncCall is struct seccomp_notif.
type syncCall struct {
	id     uint64
	thread uint32
	_      [20]byte // the flags, and the number, architecture and address of the call
	args   [6]uint64
}

// syncAnswer is struct seccomp_notif_resp.
type syncAnswer struct {
	id    uint64
	_     [12]byte // the result, which the kernel provides
	flags uint32
}

func (s *SlowSyncs) serve(listener uintptr) {
	for {
		var call syncCall
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call))); errno != 0 {
			continue // a signal has interrupted one of the two sides
		}
		go s.answer(listener, call)
	}
}

func (s *SlowSyncs) answer(listener uintptr, call syncCall) {
	if rule := s.rule.Load(); rule != nil && rule.affects(call) {
		s.delayed.Add(1)
		time.Sleep(rule.delay)
	}

	// This fails only if the caller was killed meanwhile.
	answer := syncAnswer{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	_, _, _ = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&answer)))
}

// affects compares devices, because the caller may have another root. It looks them up each time, because a
// power cut gives a Disk another one.
func (r *syncRule) affects(call syncCall) bool {
	if len(r.dirs) == 0 {
		return true
	}

	var file unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d/fd/%d", call.thread, call.args[0]), &file); err != nil {
		return false
	}
	for _, path := range r.dirs {
		var dir unix.Stat_t
		if err := unix.Stat(path, &dir); err == nil && dir.Dev == file.Dev {
			return true
		}
	}
	return false
}
