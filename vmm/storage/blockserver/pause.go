package blockserver

import (
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/storage/replica"
)

// pauseMeter measures the times in which this process has not run, as during a suspension of its VM. It has its own
// lock and goroutine, so that a slow disk under the lock of the session does not pass for a pause.
type pauseMeter struct {
	mu     sync.Mutex
	ranAt  time.Time
	paused time.Duration // since the last call of take
}

// startPauseMeter returns a meter that runs until the process exits.
func startPauseMeter() *pauseMeter {
	m := &pauseMeter{ranAt: time.Now()}
	go func() {
		for range time.Tick(tickInterval) {
			m.mu.Lock()
			m.noteRunning()
			m.mu.Unlock()
		}
	}()
	return m
}

// noteRunning requires mu.
func (m *pauseMeter) noteRunning() {
	now := time.Now()
	if gap := now.Sub(m.ranAt); gap > time.Duration(replica.PauseTime) {
		m.paused += gap
	}
	m.ranAt = now
}

// take returns the length of the pauses since its last call, which is usually 0.
func (m *pauseMeter) take() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.noteRunning() // the caller may be the first to run after a pause
	paused := m.paused
	m.paused = 0
	return paused
}

// noticePause lets the writer's clock jump if the process has been paused. That precedes the other calls of the writer,
// which would otherwise date their messages and answers before the pause. The caller holds mu.
func (s *replicationSession) noticePause() {
	if s.writer == nil {
		return
	}
	paused := s.pauses.take()
	if paused == 0 {
		return
	}

	s.now += paused
	s.tickedAt = time.Now()
	if s.closeBy != 0 {
		s.closeBy = s.now + closeTimeout
	}
	s.writer.Tick(int64(s.now))
}
