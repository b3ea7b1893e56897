package core

import "slices"

// watchers holds the reads that wait for a newer revision. They are answered from the local copy of
// the state. To detect a partitioned server, a client must also read linearizably from time to time.
type watchers struct {
	waiting         []watcher
	checkedRevision uint64 // revision at the last answerOutdated
}

type watcher struct {
	id, after uint64
	deadline  int64
}

func (w *watchers) addWatcher(s *server, q watcher) {
	if s.state.Revision() > q.after {
		s.answerWatcher(q)
		return
	}
	w.waiting = append(w.waiting, q)
}

// answerOutdated answers the watchers that are behind the state, all with the same view.
func (w *watchers) answerOutdated(s *server) {
	if w.checkedRevision == s.state.Revision() {
		return
	}
	w.checkedRevision = s.state.Revision()
	w.answerMatching(s, func(q watcher) bool { return w.checkedRevision > q.after })
}

// answerExpired sends the current state to the watchers that have timed out.
func (w *watchers) answerExpired(s *server) {
	w.answerMatching(s, func(q watcher) bool { return s.now.Boot >= q.deadline })
}

func (w *watchers) answerMatching(s *server, due func(watcher) bool) {
	w.waiting = slices.DeleteFunc(w.waiting, func(q watcher) bool {
		if !due(q) {
			return false
		}
		s.answerWatcher(q)
		return true
	})
}

func (s *server) answerWatcher(q watcher) {
	s.answerRead(q.id, "")
}
