package torture_test

import (
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
)

// podSubject is the compose project in e2e/testdata/ledger: a pod with two copies, whose containers share SQLite and a socket.
type podSubject struct {
	*tortureRun
	image   string // a directory
	commits commitLog
}

func newPodSubject(r *tortureRun) subject {
	return &podSubject{tortureRun: r, image: e2e.WriteImage(r.t, "php")}
}

func (s *podSubject) vms() []string { return []string{e2e.LedgerPod} }

func (s *podSubject) create() {
	s.say("deploying the pod")
	s.insist("image", "load", "-i", s.image, "--name", "php")
	s.await("the deploy of the pod", func() error { return s.blixard(*tortureTimeout, "deploy", "--yes", e2e.LedgerProject).asError() })
}

func (s *podSubject) remove() {
	s.await("the deletion of the pod", func() error {
		return s.blixard(e2e.BootTimeout, "compose", "-f", e2e.LedgerProject+"/compose.yaml", "down", "--yes", "--volumes").asError()
	})
}

func (s *podSubject) clients() []subjectClient {
	return s.committers("SQLite", 200*time.Millisecond, func(dial e2e.Dialer) func() error {
		return func() error {
			return s.commits.commit(func(id int64) error { return e2e.CommitToLedger(dial, id) })
		}
	})
}

func (s *podSubject) log() *commitLog { return &s.commits }

func (s *podSubject) examine() { s.addLedger(s.readBack()) }

func (s *podSubject) readBack() torture.Ledger {
	var verdict string
	ledger := s.readLedger("SQLite", &s.commits, func() (ids []int64, err error) {
		verdict, err = e2e.AskLedger(s.dialFloating, "check")
		if err != nil {
			return nil, err
		}
		list, err := e2e.AskLedger(s.dialFloating, "list")
		for _, text := range strings.Fields(list) {
			ids = append(ids, orPanic(strconv.ParseInt(text, 10, 64)))
		}
		return ids, err
	})

	if ledger.Unreadable == "" && verdict != "ok" {
		ledger.Damage = []string{verdict}
	}
	return ledger
}
