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
	order   *logv1.ReplicationOrder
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
	if r.current != nil && !isSameSession(r.order, cmd.Order) {
		r.current.Close()
	}
	r.order = cmd.Order
}

func isSameSession(a, b *logv1.ReplicationOrder) bool {
	return a.GetWriter() == b.GetWriter() && bytes.Equal(a.GetSessionKey(), b.GetSessionKey()) && replica.CompareEpochs(a.GetEpoch(), b.GetEpoch()) == 0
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
func (r *receiver) accept(f *os.File) {
	c, err := net.FileConn(f)
	if err != nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.handshakes.add(c)
	order := r.order
	go func() {
		err := r.serve(c, order)
		if errors.Is(err, errDeleted) {
			r.process.fail(err)
		} else if errors.Is(err, errDisk) {
			r.process.report(func(s *status) { s.Error = err.Error() })
		}
		c.Close()
		r.mu.Lock()
		r.handshakes.remove(c)
		if r.current == c {
			r.current = nil
		}
		r.mu.Unlock()
		r.process.checkDaemons()
	}()
}

func (r *receiver) serve(raw net.Conn, order *logv1.ReplicationOrder) error {
	_ = raw.SetDeadline(time.Now().Add(handshakeTimeout)) // the read fails, too
	c := tls.Server(raw, pinnedTLS(r.certificate, order.GetSessionKey()))
	epoch, size, err := readHello(c)
	if err != nil {
		return err
	}
	if order.GetWriter() || replica.CompareEpochs(epoch, order.GetEpoch()) != 0 {
		return replica.ErrFenced
	}
	stream, label, err := r.replaceStream(raw, order, size)
	if err != nil {
		return err
	}
	if err := errors.Join(raw.SetDeadline(time.Time{}), writeWelcome(c, label)); err != nil {
		return err
	}
	in := bufio.NewReaderSize(c, streamBuffer)
	out := bufio.NewWriter(c)
	for messages, answered := (messageReader{r: in}), time.Now(); ; {
		m, err := messages.next()
		if err != nil {
			return err
		}
		r.applying.Lock()
		ack, err := stream.Handle(m)
		r.applying.Unlock()
		if err != nil {
			return err
		}
		if m.Kind == replica.FlushWhole && r.process.currentStatus().Error != "" {
			r.process.report(func(s *status) { s.Error = "" })
		}
		// Answers to small writes are collected while more of them wait.
		if err = writeAck(out, ack); in.Buffered() == 0 || m.Kind != replica.Write || time.Since(answered) > time.Millisecond {
			err = out.Flush()
			answered = time.Now()
		}
		if err != nil {
			return err
		}
	}
}

// replaceStream makes an authenticated connection the current one, unless its order is outdated.
func (r *receiver) replaceStream(c net.Conn, order *logv1.ReplicationOrder, size uint64) (*replica.Stream, *logv1.CopyLabel, error) {
	r.applying.Lock()
	defer r.applying.Unlock()
	r.mu.Lock()
	isCurrent := isSameSession(order, r.order)
	if isCurrent {
		if r.current != nil {
			r.current.Close()
		}
		r.current = c
		r.handshakes.remove(c)
	}
	r.mu.Unlock()
	if !isCurrent {
		return nil, nil, replica.ErrFenced
	}
	return r.replica.Accept(order.Epoch, size)
}
