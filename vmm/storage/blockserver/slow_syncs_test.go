package blockserver

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// slowSyncs delays and counts each fsync and fdatasync of this process and of its later children. A seccomp filter
// reports them, so the programs run unchanged, and their other calls keep their speed.
type slowSyncs struct {
	delay atomic.Int64 // a time.Duration
	count atomic.Int64
}

// A filter can't be removed, so all benchmarks share one.
var watchSyncs = sync.OnceValues(func() (*slowSyncs, error) {
	const (
		load   = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		jumpIf = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		flags  = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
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
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return nil, errno
	}

	syncs := new(slowSyncs)
	go syncs.serve(listener)
	return syncs, nil
})

func (s *slowSyncs) serve(listener uintptr) {
	for {
		var call [10]uint64 // struct seccomp_notif, which begins with an id
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call))); errno != 0 {
			continue // a signal has interrupted one of the two sides
		}

		s.count.Add(1)
		time.AfterFunc(time.Duration(s.delay.Load()), func() {
			answer := struct {
				id, value    uint64
				errno, flags uint32
			}{id: call[0], flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&answer)))
		})
	}
}

// delaySyncs makes each sync take longer until the end of a benchmark.
func delaySyncs(b *testing.B, delay time.Duration) *slowSyncs {
	syncs, err := watchSyncs()
	if err != nil {
		b.Skip("this machine can't delay syncs:", err)
	}
	syncs.delay.Store(int64(delay))
	b.Cleanup(func() { syncs.delay.Store(0) })
	return syncs
}
