package e2e

import (
	"bufio"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/torture"
)

// podSubject is the compose project in testdata/ledger: a pod with two copies, whose containers share SQLite and a socket.
type podSubject struct {
	*tortureRun
	image   string // a directory
	commits commitLog
}

const (
	ledgerProject = "testdata/ledger"
	ledgerPod     = "front-pod"
)

func newPodSubject(r *tortureRun) subject {
	return &podSubject{tortureRun: r, image: writeImage(r.t, "php")}
}

func (s *podSubject) vms() []string { return []string{ledgerPod} }

func (s *podSubject) create() {
	s.say("deploying the pod")
	s.insist("image", "import", s.image, "php")
	s.await("the deploy of the pod", func() error { return s.blixard(*torturePatience, "deploy", "--yes", ledgerProject).asError() })
}

func (s *podSubject) remove() {
	s.await("the deletion of the pod", func() error {
		return s.blixard(bootTimeout, "deploy", "--yes", "--down", "--volumes", ledgerProject).asError()
	})
}

func (s *podSubject) clients() []subjectClient {
	return s.committers("SQLite", 200*time.Millisecond, func(dial dialer) func() error {
		return func() error {
			return s.commits.commit(func(id int64) error { return commitToLedger(dial, id) })
		}
	})
}

func commitToLedger(dial dialer, id int64) error {
	answer, err := askLedger(dial, fmt.Sprint(id))
	if err == nil && answer != fmt.Sprint(id) {
		return fmt.Errorf("the answer to %d is %q", id, answer)
	}
	return err
}

// askLedger sends one line to testdata/ledger/ledger.php, and returns its answer.
func askLedger(dial dialer, line string) (string, error) {
	conn, err := dial("7100")
	if err != nil {
		return "", err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(requestTimeout))
	if _, err := fmt.Fprintln(conn, line); err != nil {
		return "", err
	}
	answer, err := bufio.NewReader(conn).ReadString('\n')
	return strings.TrimSpace(answer), err
}

func (s *podSubject) log() *commitLog { return &s.commits }

func (s *podSubject) examine() { s.addLedger(s.readBack()) }

func (s *podSubject) readBack() torture.Ledger {
	var verdict string
	ledger := s.readLedger("SQLite", &s.commits, func() (ids []int64, err error) {
		verdict, err = askLedger(s.dialFloating, "check")
		if err != nil {
			return nil, err
		}
		list, err := askLedger(s.dialFloating, "list")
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
