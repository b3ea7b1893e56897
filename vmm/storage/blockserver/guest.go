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

// Next waits for the hypervisor at its first call.
func (d *nbdDevice) Next() (nbd.Request, error) {
	if d.conn == nil {
		if err := d.accept(); err != nil {
			return nbd.Request{}, err
		}
	}
	return nbd.ReadRequest(d.in, d.size)
}

func (d *nbdDevice) accept() error {
	conn, err := d.listener.AcceptUnix()
	if err != nil {
		return err
	}
	d.listener.Close()

	d.conn = conn
	d.in = bufio.NewReaderSize(conn, streamBuffer)
	d.pipe = newPagePipe()
	return nbd.Negotiate(d.in, conn, d.size)
}

func (d *nbdDevice) Reply(request nbd.Request, result nbd.Errno, data []byte) {
	d.replying.Lock()
	defer d.replying.Unlock()
	_ = nbd.WriteReply(d.conn, request.Cookie, result, data) // the next read fails, too
}

// replyWithPages answers a large read with pages of the cache instead of a copy, and reports whether it could.
func (d *nbdDevice) replyWithPages(request nbd.Request, file *copyFile, scratch []byte) bool {
	if d.pipe == nil || request.Length < minSplice {
		return false
	}

	// A splice would wait for the disk, and hold up all other requests. The last byte stands for the whole range.
	lastByte := request.Offset + request.Length - 1
	if !file.readCached(scratch[:1], lastByte) {
		return false
	}
	if !d.pipe.fill(int(file.disk.Fd()), request.Offset, scratch[:request.Length]) {
		return false
	}

	d.replying.Lock()
	defer d.replying.Unlock()
	if err := d.sendPipe(request); err != nil {
		d.conn.Close() // the stream and the pipe are out of step
		d.pipe = nil
	}
	return true
}

// sendPipe answers a read with the content of the pipe.
func (d *nbdDevice) sendPipe(request nbd.Request) error {
	if err := nbd.WriteReply(d.conn, request.Cookie, nbd.OK, nil); err != nil {
		return err
	}
	return d.pipe.send(d.conn, int(request.Length))
}

// serveGuest serves a hypervisor until it disconnects, and then closes the session.
func (s *replicationSession) serveGuest(hypervisor device) {
	err := s.serveRequests(hypervisor)
	if errors.Is(err, nbd.ErrProtocol) {
		s.process.fail(err)
		return
	}

	s.releaseGuest()
	s.close()
}

// waitingRequests bounds the requests that are answered in the background.
type waitingRequests chan struct{}

// run calls answer in a goroutine, as soon as there is a free place.
func (w waitingRequests) run(answer func()) {
	w <- struct{}{}
	go func() {
		answer()
		<-w
	}()
}

// serveRequests performs the writes of a hypervisor in their order. Only flushes, and reads that must wait for the
// disk, are answered in the background.
func (s *replicationSession) serveRequests(hypervisor device) error {
	waiting := make(waitingRequests, maxWaiting)
	scratch := make([]byte, nbd.MaxData)
	for {
		request, err := hypervisor.Next()
		if err != nil {
			return err
		}

		switch request.Command {
		case nbd.Disconnect:
			return nil
		case nbd.Invalid:
			hypervisor.Reply(request, nbd.EINVAL, nil)
		case nbd.Read:
			s.serveRead(hypervisor, request, scratch, waiting)
		default:
			s.serveWriteOrFlush(hypervisor, request, waiting)
		}
	}
}

// serveRead answers a read in the cheapest way that is possible.
func (s *replicationSession) serveRead(hypervisor device, request nbd.Request, scratch []byte, waiting waitingRequests) {
	if s.isProbing() {
		hypervisor.Reply(request, nbd.OK, make([]byte, request.Length))
		return
	}
	s.awaitOpen()

	socket, isSocket := hypervisor.(*nbdDevice)
	if isSocket && socket.replyWithPages(request, s.file, scratch) {
		return
	}

	cached := scratch[:request.Length]
	if s.file.readCached(cached, request.Offset) {
		hypervisor.Reply(request, nbd.OK, cached)
		return
	}

	waiting.run(func() {
		data, err := s.read(request.Offset, request.Length)
		hypervisor.Reply(request, s.resultOf(err), data)
	})
}

// serveWriteOrFlush answers a flush, or a write with FUA, only when the data would survive a power cut of each host
// with an in-sync copy.
func (s *replicationSession) serveWriteOrFlush(hypervisor device, request nbd.Request, waiting waitingRequests) {
	err := s.writeFor(hypervisor, request)
	result := s.resultOf(err)
	needsFlush := request.Command == nbd.Flush || request.FUA
	if result != nbd.OK || !needsFlush {
		hypervisor.Reply(request, result, nil)
		return
	}

	flushed := s.flush()
	waiting.run(func() {
		<-flushed
		hypervisor.Reply(request, nbd.OK, nil)
	})
}

// awaitOpen waits until the guest may read. After the end of the session, it never returns.
func (s *replicationSession) awaitOpen() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.isOpen {
		s.changed.Wait()
	}
}

// read returns a range of the local file, or else of an in-sync copy. After the end of the session, it may never return.
func (s *replicationSession) read(offset, length uint64) ([]byte, error) {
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
func (s *replicationSession) write(request nbd.Request) error {
	if request.Command == nbd.Flush || request.Length == 0 {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.noticePause()
	for !s.isOpen || s.watched.holdsWrites() || !s.writer.CanWrite(uint64(len(request.Data))) {
		s.changed.Wait()
	}

	err := s.writer.Write(request.Offset, request.Length, request.Data)
	s.failIfMovable(err) // with the lock, so that no mirror gets the damaged range
	return err
}

// flush returns a channel that is closed when all earlier writes are durable on all in-sync copies. After the end of
// a session with writes, the channel is never closed.
func (s *replicationSession) flush() <-chan struct{} {
	done := make(chan struct{})
	s.with(func() {
		if s.writer == nil { // the target of a move has no copy yet
			close(done)
			return
		}
		s.writer.Flush(func() { close(done) })
	})
	return done
}

// failIfMovable ends the session after an error of the local disk, if the VM can continue on another copy.
// A full disk has not failed, and the other copy may be as full.
func (s *replicationSession) failIfMovable(err error) {
	hasDiskFailed := err != nil && !isFull(err)
	if hasDiskFailed && s.writer.HasOtherCopy() {
		s.writer.Fail(err)
	}
}

// resultOf returns the guest's result for an error of the local disk. If the session has ended instead, it never returns.
func (s *replicationSession) resultOf(err error) nbd.Errno {
	if err == nil {
		return nbd.OK
	}

	s.with(func() { s.failIfMovable(err) })
	s.awaitOpen()
	return errnoOf(err)
}

func errnoOf(err error) nbd.Errno {
	switch {
	case err == nil:
		return nbd.OK
	case isFull(err):
		return nbd.ENOSPC // QEMU pauses the guest
	}
	return nbd.EIO
}
