package blockserver

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// receiver is the role that applies streams to a mirror.
type receiver struct {
	process     *process
	certificate tls.Certificate
	file        *copyFile
	handshakes  handshakes

	applying sync.Mutex // guards replica, and is held while the disk works
	replica  *replica.Receiver

	mu      sync.Mutex
	desired *logv1.DesiredReplication
	current net.Conn // the authenticated stream, or nil
}

func (r *receiver) begin(cmd command, files []*os.File) error {
	file, label, err := openCopy(files, r.process.reportLabel)
	if err != nil {
		return err
	}

	r.file = file
	r.replica = replica.NewReceiver(replica.DefaultConfig(0), mirrorFile{file}, label)
	r.certificate, err = certificateOf(cmd.Key)
	return err
}

func (r *receiver) update(cmd command) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.file.maxSize.Store(cmd.MaxSize)
	// The stream of a replaced writer must get no further answer.
	if r.current != nil && !isSameSession(r.desired, cmd.Desired) {
		r.current.Close()
	}
	r.desired = cmd.Desired
}

func isSameSession(a, b *logv1.DesiredReplication) bool {
	isSameEpoch := replica.CompareEpochs(a.GetEpoch(), b.GetEpoch()) == 0
	hasSameKey := bytes.Equal(a.GetSessionKey(), b.GetSessionKey())
	return isSameEpoch && hasSameKey && a.GetWriter() == b.GetWriter()
}

func (r *receiver) close() { r.process.end(nil) }

// daemonLeft ends a receiver without a stream, because only a daemon can pass it a new one.
func (r *receiver) daemonLeft() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current == nil {
		r.process.end(nil)
	}
}

// accept serves an unauthenticated connection in the background.
func (r *receiver) accept(socket *os.File) {
	conn, err := net.FileConn(socket)
	if err != nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.handshakes.add(conn)
	go r.runStream(conn, r.desired)
}

// runStream serves a connection, reports a failure of the disk, and forgets the connection.
func (r *receiver) runStream(conn net.Conn, desired *logv1.DesiredReplication) {
	err := r.serve(conn, desired)
	if errors.Is(err, errDeleted) {
		r.process.fail(err)
	} else if errors.Is(err, errDisk) {
		r.process.report(func(s *status) { s.Error = err.Error() })
	}
	conn.Close()

	r.mu.Lock()
	r.handshakes.remove(conn)
	if r.current == conn {
		r.current = nil
	}
	r.mu.Unlock()

	r.process.checkDaemons()
}

// serve authenticates a connection with the desired state from the time of its arrival, and then applies its messages.
func (r *receiver) serve(raw net.Conn, desired *logv1.DesiredReplication) error {
	_ = raw.SetDeadline(time.Now().Add(handshakeTimeout)) // the read fails, too
	conn := tls.Server(raw, pinnedTLS(r.certificate, desired.GetSessionKey()))
	epoch, size, err := readHello(conn)
	if err != nil {
		return err
	}

	// Only the writer of the desired epoch may change this copy, and only while the copy is a mirror.
	if desired.GetWriter() || replica.CompareEpochs(epoch, desired.GetEpoch()) != 0 {
		return replica.ErrFenced
	}
	stream, label, err := r.replaceStream(raw, desired, size)
	if err != nil {
		return err
	}

	if err := raw.SetDeadline(time.Time{}); err != nil {
		return err
	}
	if err := writeWelcome(conn, label); err != nil {
		return err
	}
	return r.applyMessages(conn, stream)
}

// maxAckDelay is how long the answers to writes are collected.
const maxAckDelay = time.Millisecond

// applyMessages applies and answers the messages of a stream, until an error.
func (r *receiver) applyMessages(conn *tls.Conn, stream *replica.Stream) error {
	in := bufio.NewReaderSize(conn, streamBuffer)
	out := bufio.NewWriter(conn)
	messages := messageReader{r: in}
	lastAnswer := time.Now()

	for {
		message, err := messages.next()
		if err != nil {
			return err
		}
		ack, err := r.apply(stream, message)
		if err != nil {
			return err
		}
		if err := writeAck(out, ack); err != nil {
			return err
		}

		// Answers to small writes are collected while more of them wait.
		isInBurst := message.Kind == replica.Write && in.Buffered() > 0
		if isInBurst && time.Since(lastAnswer) <= maxAckDelay {
			continue
		}
		if err := out.Flush(); err != nil {
			return err
		}
		lastAnswer = time.Now()
	}
}

func (r *receiver) apply(stream *replica.Stream, message replica.Message) (replica.Ack, error) {
	r.applying.Lock()
	ack, err := stream.Handle(message)
	r.applying.Unlock()
	if err != nil {
		return ack, err
	}

	// The copy is complete and synced, so an earlier error of the disk is over.
	if message.Kind == replica.FlushWhole && r.process.currentStatus().Error != "" {
		r.process.report(func(s *status) { s.Error = "" })
	}
	return ack, nil
}

// replaceStream makes an authenticated connection the current one, unless its desired state is outdated.
func (r *receiver) replaceStream(conn net.Conn, desired *logv1.DesiredReplication, size uint64) (*replica.Stream, *logv1.CopyLabel, error) {
	r.applying.Lock()
	defer r.applying.Unlock()

	if !r.makeCurrent(conn, desired) {
		return nil, nil, replica.ErrFenced
	}
	return r.replica.Accept(desired.Epoch, size)
}

// makeCurrent closes the current stream in favour of conn. It reports false if the desired state has changed during the handshake.
func (r *receiver) makeCurrent(conn net.Conn, desired *logv1.DesiredReplication) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !isSameSession(desired, r.desired) {
		return false
	}

	if r.current != nil {
		r.current.Close()
	}
	r.current = conn
	r.handshakes.remove(conn)
	return true
}
