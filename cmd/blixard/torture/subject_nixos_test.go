package torture_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
)

// nixOSSubject is a VM of a flake, with two copies. Its runner is the stand-in for that of microvm.nix, and boots the
// test guest, which stores each record in a block of its own.
type nixOSSubject struct {
	*tortureRun
	flake   string
	commits commitLog
}

func newNixOSSubject(r *tortureRun) subject {
	flake, env := r.rig.AddFlake(r.t, e2e.NixOSProject, "disk=4096", "PATH='"+r.path+"'", `append="$append `+e2e.NixOSKernelArgs+`"`)
	r.commandEnv = append(r.commandEnv, env...)
	return &nixOSSubject{tortureRun: r, flake: flake}
}

func (s *nixOSSubject) vms() []string { return []string{e2e.NixOSVM} }

func (s *nixOSSubject) create() {
	s.say("deploying the flake")
	s.insist("network", "create", e2e.NixOSVM, e2e.NixOSNetwork)
	s.insist("deploy", "--yes", s.flake)
}

func (s *nixOSSubject) remove() {
	s.insist("project", "delete", "--yes", "--volumes", s.flake)
	s.insist("network", "delete", "-y", e2e.NixOSVM)
}

func (s *nixOSSubject) clients() []subjectClient {
	return s.committers("NixOS VM", 200*time.Millisecond, s.newCommitter)
}

func recordWord(id int64) string { return fmt.Sprint("record-", id) }

// newCommitter returns a request that stores a record. It keeps its connection until an error.
func (s *nixOSSubject) newCommitter(dial e2e.Dialer) func() error {
	var conn *e2e.RecordsConn
	return func() (err error) {
		if conn == nil {
			if conn, err = e2e.ConnectToRecords(dial); err != nil {
				return err
			}
		}

		err = s.commits.commit(func(id int64) error {
			answers, err := conn.Exchange(fmt.Sprintf("put %d %s", id, recordWord(id)))
			if err == nil && answers[0] != "ok" {
				return fmt.Errorf("the answer is %q", answers[0])
			}
			return err
		})
		if err != nil {
			conn.Close()
			conn = nil
		}
		return err
	}
}

func (s *nixOSSubject) log() *commitLog { return &s.commits }

func (s *nixOSSubject) examine() { s.addLedger(s.readBack()) }

func (s *nixOSSubject) readBack() torture.Ledger {
	return s.readLedger("the NixOS VM", &s.commits, s.readRecords)
}

// readRecords returns the confirmed records that have the right content.
func (s *nixOSSubject) readRecords() (stored []int64, err error) {
	const batch = 50

	conn, err := e2e.ConnectToRecords(s.dialFloating)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	for ids := range slices.Chunk(s.commits.confirmedIDs(), batch) {
		var requests []string
		for _, id := range ids {
			requests = append(requests, fmt.Sprint("get ", id))
		}
		answers, err := conn.Exchange(requests...)
		if err != nil {
			return nil, err
		}

		for i, id := range ids {
			if answers[i] == recordWord(id) {
				stored = append(stored, id)
			}
		}
	}
	return stored, nil
}
