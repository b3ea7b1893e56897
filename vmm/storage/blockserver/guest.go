package blockserver

import (
	"bufio"
	"errors"
	"net"
	"sync"

	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
)

// maxWaiting bounds the reads and flushes in progress. QEMU has at most 16 requests at a time.
const maxWaiting = 32

// device is how a hypervisor reaches its disk.
type device interface {
	Next() (nbd.Request, error)
	// Reply may be called by any goroutine.
	Reply(q nbd.Request, result nbd.Errno, data []byte)
}

// nbdDevice serves one connection. There is no second one, because a client that reconnects does not repeat its
// unflushed writes.
type nbdDevice struct {
	listener *net.UnixListener
	size     uint64
	conn     *net.UnixConn
	in       *bufio.Reader
	replying sync.Mutex
	pipe     *pagePipe // nil if the system refuses it
}

func (d *nbdDevice) Next() (q nbd.Request, err error) {
	if d.conn == nil {
		d.conn, err = d.listener.AcceptUnix()
		if err != nil {
			return q, err
		}
		d.listener.Close()
		d.in, d.pipe = bufio.NewReaderSize(d.conn, streamBuffer), newPagePipe()
		if err := nbd.Negotiate(d.in, d.conn, d.size); err != nil {
			return q, err
		}
	}
	return nbd.ReadRequest(d.in, d.size)
}

func (d *nbdDevice) Reply(q nbd.Request, result nbd.Errno, data []byte) {
	d.replying.Lock()
	defer d.replying.Unlock()
	_ = nbd.WriteReply(d.conn, q.Cookie, result, data) // the next read fails, too
}

// replyWithPages answers a large read with pages of the cache instead of a copy, and reports whether it could.
func (d *nbdDevice) replyWithPages(q nbd.Request, f *copyFile, scratch []byte) bool {
	if d.pipe == nil || q.Length < minSplice || !f.readCached(scratch[:1], q.Offset+q.Length-1) || !d.pipe.fill(f.fd, q.Offset, scratch[:q.Length]) {
		return false
	}
	d.replying.Lock()
	defer d.replying.Unlock()
	if nbd.WriteReply(d.conn, q.Cookie, nbd.OK, nil) != nil || d.pipe.send(d.conn, int(q.Length)) != nil {
		d.conn.Close() // the stream and the pipe are out of step
		d.pipe = nil
	}
	return true
}

// serveGuest serves a hypervisor until it disconnects, and then closes the session.
func (s *session) serveGuest(d device) {
	if err := s.serveRequests(d); errors.Is(err, nbd.ErrProtocol) {
		s.process.fail(err)
		return
	}
	s.releaseGuest()
	s.close()
}

func (s *session) serveRequests(d device) error {
	waiting := make(chan struct{}, maxWaiting)
	later := func(f func()) {
		waiting <- struct{}{}
		go func() { f(); <-waiting }()
	}
	for buffer := make([]byte, nbd.MaxData); ; {
		q, err := d.Next()
		if err != nil || q.Command == nbd.Disconnect {
			return err
		}
		switch q.Command {
		case nbd.Invalid:
			d.Reply(q, nbd.EINVAL, nil)
		case nbd.Read:
			s.awaitOpen()
			if socket, ok := d.(*nbdDevice); ok && socket.replyWithPages(q, s.file, buffer) {
				break
			}
			if s.file.readCached(buffer[:q.Length], q.Offset) {
				d.Reply(q, nbd.OK, buffer[:q.Length])
				break
			}
			later(func() {
				data, err := s.read(q.Offset, q.Length)
				d.Reply(q, s.resultOf(err), data)
			})
		default:
			result := s.resultOf(s.writeFor(d, q))
			needsFlush := q.Command == nbd.Flush || q.FUA
			if result != nbd.OK || !needsFlush {
				d.Reply(q, result, nil)
				break
			}

			done := s.flush()
			later(func() {
				<-done
				d.Reply(q, nbd.OK, nil)
			})
		}
	}
}

// awaitOpen waits until the guest may read. After the end of the session, it never returns.
func (s *session) awaitOpen() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.isOpen {
		s.changed.Wait()
	}
}

// read returns a range of the local file, or else of an in-sync copy. After the end of the session, it may never return.
func (s *session) read(offset, length uint64) ([]byte, error) {
	data := make([]byte, length)
	err := s.file.readAt(data, offset)
	if err == nil {
		return data, nil
	}

	answer := make(chan []byte, 1)
	s.with(func() {
		if s.isOpen {
			s.lastFetch++
			s.fetches[s.lastFetch] = answer
			s.writer.Fetch(s.lastFetch, offset, length)
		}
	})
	if fetched := <-answer; fetched != nil {
		return fetched, nil
	}
	return nil, err
}

// write performs the change of a request, if it has one. A trim writes zeros, so that the copies stay equal.
func (s *session) write(q nbd.Request) error {
	if q.Command == nbd.Flush || q.Length == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.isOpen || !s.writer.CanWrite(uint64(len(q.Data))) {
		s.changed.Wait()
	}
	s.hasWritten = true
	err := s.writer.Write(q.Offset, q.Length, q.Data)
	s.failIfMovable(err) // with the lock, so that no mirror gets the damaged range
	return err
}

// flush returns a channel that is closed when all earlier writes are durable on all in-sync copies.
func (s *session) flush() <-chan struct{} {
	done := make(chan struct{})
	s.with(func() {
		switch {
		case !s.hasWritten: // the target of a move has no session yet
			close(done)
		case s.isOpen:
			s.lastFlush++
			s.flushes[s.lastFlush] = done
			s.writer.Flush(s.lastFlush)
		}
	})
	return done
}

// failIfMovable ends the session after an error of the local disk, if the VM can continue on another copy.
// A full disk has not failed, and the other copy may be as full.
func (s *session) failIfMovable(err error) {
	if err != nil && !isFull(err) && s.writer.HasOtherCopy() {
		s.writer.Fail(err)
	}
}

// resultOf returns the guest's result for an error of the local disk. If the session has ended instead, it never returns.
func (s *session) resultOf(err error) nbd.Errno {
	if err == nil {
		return nbd.OK
	}
	s.with(func() { s.failIfMovable(err) })
	s.awaitOpen()
	if isFull(err) {
		return nbd.ENOSPC // QEMU pauses the guest
	}
	return nbd.EIO
}
