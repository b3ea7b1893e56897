package blockserver

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
)

// minSplice is the size of a read, in bytes, from which a splice is faster than a copy.
const minSplice = 64 << 10

// pagePipe passes pages from a file to a socket. Unlike sendfile, it shows an error of the disk before the reply begins.
type pagePipe struct{ out, in int }

// newPagePipe returns a pipe for the largest read, or nil. The pipe is never closed.
func newPagePipe() *pagePipe {
	var fds [2]int
	if unix.Pipe2(fds[:], unix.O_CLOEXEC|unix.O_NONBLOCK) != nil {
		return nil
	}
	_, _ = unix.FcntlInt(uintptr(fds[1]), unix.F_SETPIPE_SZ, nbd.MaxData) // a smaller pipe only fails to fill
	return &pagePipe{out: fds[0], in: fds[1]}
}

// fill puts len(scratch) bytes of a file into the empty pipe, and reports whether it could. Otherwise the pipe stays empty.
func (p *pagePipe) fill(file int, offset uint64, scratch []byte) bool {
	at := int64(offset)
	filled, _ := unix.Splice(file, &at, p.in, nil, len(scratch), unix.SPLICE_F_NONBLOCK) // the caller then reads the file
	if int(filled) == len(scratch) {
		return true
	}

	if filled > 0 {
		_, _ = unix.Read(p.out, scratch) // takes all that the pipe has
	}
	return false
}

// send moves the length bytes in the pipe to a socket.
func (p *pagePipe) send(to syscall.Conn, length int) error {
	raw, err := to.SyscallConn()
	if err != nil {
		return err
	}

	// After false, raw.Write waits until the socket has space, and calls the function again.
	var spliceErr error
	waitErr := raw.Write(func(socket uintptr) (isDone bool) {
		for length > 0 {
			sent, err := unix.Splice(p.out, nil, int(socket), nil, length, unix.SPLICE_F_NONBLOCK)
			switch err {
			case nil:
				length -= int(sent)
			case unix.EINTR: // try again
			case unix.EAGAIN:
				return false
			default:
				spliceErr = err
				return true
			}
		}
		return true
	})
	return errors.Join(waitErr, spliceErr)
}
