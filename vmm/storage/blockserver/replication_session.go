package blockserver

import (
	"cmp"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

const (
	tickInterval     = 100 * time.Millisecond
	progressInterval = 2 * time.Second
	// closeTimeout is how long a session waits for its mirrors at the end. The next session then compares the copies.
	closeTimeout = time.Duration(replica.Timeout) + 2*time.Second
)

var (
	errUnconfirmed = errors.New("the mirrors have not confirmed the end of the session")
	errVMEnded     = errors.New("the VM has ended")
)

// replicationSession is the role that runs a replica.Writer. The methods of replica.Effects run with mu held.
type replicationSession struct {
	process     *process
	certificate tls.Certificate
	file        *copyFile
	syncWanted  chan struct{}
	probeMark   *os.File // see isProbing

	mu      sync.Mutex
	changed sync.Cond       // the guest may be able to continue
	size    uint64          // of the guest's disk, or without a guest of the file
	writer  *replica.Writer // nil before begin
	watched watchedFile     // the writer's access to file
	peers   map[copyKey]*peer

	pauses   *pauseMeter   // nil before begin
	now      time.Duration // the writer's clock
	tickedAt time.Time     // when that clock has last advanced
	closeBy  time.Duration // on that clock; 0 before close

	// hasGuest keeps the process after a clean end, because its exit would end a VM that was handed over.
	hasGuest bool
	isOpen   bool // the guest may read and write
	isEnded  bool

	lastFetch uint64                 // the newest id in fetches
	fetches   map[uint64]chan []byte // answered by Fetched
	healed    int                    // copies in the last report
}

// newReplicationSession returns a session that waits for its copy. hypervisor is nil without a guest, and
// probeMark may be nil.
func newReplicationSession(p *process, size uint64, hypervisor device, probeMark *os.File) *replicationSession {
	s := &replicationSession{
		process:    p,
		probeMark:  probeMark,
		size:       size,
		hasGuest:   hypervisor != nil,
		syncWanted: make(chan struct{}, 1),
		peers:      map[copyKey]*peer{},
		fetches:    map[uint64]chan []byte{},
	}
	s.changed.L = &s.mu

	if s.hasGuest {
		go s.serveGuest(hypervisor)
	}
	return s
}

// with calls f with mu held, and then starts what f has made possible.
func (s *replicationSession) with(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noticePause()
	f()
	s.reportHealed()
	s.changed.Broadcast()
}

func (s *replicationSession) withFile(use func(*watchedFile)) { s.with(func() { use(&s.watched) }) }

func (s *replicationSession) reportHealed() {
	if s.writer == nil || len(s.writer.Healed()) == s.healed {
		return
	}

	healed := s.writer.Healed()
	s.healed = len(healed)
	s.process.report(func(st *status) { st.Healed = healed })
}

func (s *replicationSession) begin(_ command, files []*os.File) error {
	file, label, err := openCopy(files, s.process.reportLabel)
	if err != nil {
		return err
	}
	size, err := file.Size()
	if err != nil {
		return err
	}

	public, private, _ := ed25519.GenerateKey(nil) // never fails
	s.certificate, err = certificateOf(private)
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isEnded {
		return errVMEnded
	}
	if size < s.size {
		return fmt.Errorf("the copy has %d bytes, and the guest's disk has %d", size, s.size)
	}
	if s.size == 0 { // the session has no guest
		s.size = size
	}

	config := replica.DefaultConfig(s.size)
	config.HasGuest = s.hasGuest
	s.file = file
	s.watched = watchedFile{copyFile: file, size: s.size}
	s.pauses = startPauseMeter()
	s.tickedAt = time.Now()
	s.writer = replica.NewWriter(config, &s.watched, label, public, s, 0)

	go s.syncLoop()
	go s.tickLoop()
	return nil
}

func (s *replicationSession) update(cmd command) {
	s.with(func() {
		s.writer.Update(cmd.Desired)
		s.connectPeers()
	})
}

func (s *replicationSession) close() {
	s.with(func() {
		if s.writer == nil {
			s.End(nil)
			return
		}

		s.writer.Close()
		s.closeBy = cmp.Or(s.closeBy, s.now+closeTimeout)
	})
}

// releaseGuest lets the process exit when the session has ended.
func (s *replicationSession) releaseGuest() {
	s.with(func() {
		s.hasGuest = false
		if s.isEnded {
			s.process.end(nil)
		}
	})
}

// daemonLeft closes a session without a guest, because only a daemon can pass its proposals on.
func (s *replicationSession) daemonLeft() {
	s.mu.Lock()
	hasGuest := s.hasGuest
	s.mu.Unlock()
	if !hasGuest {
		s.close()
	}
}

// syncLoop syncs the local file for the writer, without the lock.
func (s *replicationSession) syncLoop() {
	for range s.syncWanted {
		s.mu.Lock()
		s.writer.BeginSync()
		s.mu.Unlock()

		err := s.file.Sync()
		s.with(func() {
			s.writer.EndSync(err)
			s.connectPeers()
		})
	}
}

// tickLoop advances the writer's clock. The clock omits the waits for the lock, so that a slow local disk does not
// count against a mirror.
func (s *replicationSession) tickLoop() {
	const maxStep = 2 * tickInterval

	progress := progressReporter{notBefore: progressInterval} // most catch-ups end earlier, and need no entry in the log
	for {
		time.Sleep(tickInterval)
		s.with(func() {
			s.now += min(time.Since(s.tickedAt), maxStep)
			s.tickedAt = time.Now()

			s.writer.Tick(int64(s.now))
			if s.closeBy != 0 && s.now >= s.closeBy {
				s.writer.Fail(errUnconfirmed) // does nothing after the end
			}

			s.connectPeers()
			progress.report(s.process, s.now, s.writer.Progress())
		})
	}
}

// progressReporter reports the progress of the mirrors when it changes, at most once in progressInterval.
type progressReporter struct {
	notBefore time.Duration // on the clock of tickLoop
	reported  []*logv1.CopyProgress
}

func (r *progressReporter) report(p *process, now time.Duration, progress []*logv1.CopyProgress) {
	isSame := func(a, b *logv1.CopyProgress) bool { return proto.Equal(a, b) }
	if now < r.notBefore || slices.EqualFunc(progress, r.reported, isSame) {
		return
	}

	r.reported = progress
	r.notBefore = now + progressInterval
	p.report(func(st *status) { st.Progress = progress })
}

// The methods below, and Send and HangUp, implement replica.Effects.

func (s *replicationSession) Sync() { signal(s.syncWanted) }

func (s *replicationSession) Propose(c *logv1.InSyncChange) {
	s.process.report(func(st *status) { st.Change = c })
}

func (s *replicationSession) Open() { s.isOpen = true }

func (s *replicationSession) Fetched(id uint64, data []byte) {
	s.fetches[id] <- data
	delete(s.fetches, id)
}

func (s *replicationSession) End(err error) {
	s.isOpen = false
	s.isEnded = true
	s.watched.release()
	if s.file != nil {
		s.file.releaseLocks()
	}

	switch {
	case err == errUnconfirmed: // no failure: the next session compares the copies
		fmt.Fprintf(os.Stderr, "%s: %v\n", Name, err)
	case err != nil:
		s.process.fail(err)
		return
	}

	s.process.report(func(st *status) { st.Ended = true })
	if !s.hasGuest {
		s.process.end(nil)
	}
}
