package sim

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A VM has a lease of its own that is longer than the long lease. No setting is raised after the
// backup, so the operator of the restore confirms nothing false. The VM's host is alive and does not rejoin.
func TestRestoreWaitsForOwnLeaseOfVM(t *testing.T) {
	for _, name := range []string{"unplaced in the backup", "failed over since the backup", "lease raised since the backup", "limit lowered after the restore", "placed there in the backup"} {
		t.Run(name, func(t *testing.T) {
			s := newStory(t, Config{Servers: 1, Hosts: 2, Settings: &logv1.Settings{LongLeaseMs: 60_000}})
			home, first, last := s.machines[0], s.machines[1], s.machines[2]
			for _, m := range s.machines {
				s.Order(Cordon, m.Name, nil)
			}
			spec := ReplaceVM()
			spec.LeaseMs = 600_000
			raisedLater := name == "lease raised since the backup" || name == "limit lowered after the restore"
			if raisedLater {
				s.Order(Create, "web", ReplaceVM())
			} else {
				s.Order(Create, "web", spec)
			}
			switch name {
			case "lease raised since the backup", "limit lowered after the restore":
				s.takeBackup()
				s.Order(Update, "web", spec)
				s.Order(Uncordon, last.Name, nil)
			case "unplaced in the backup":
				s.takeBackup()
				s.Order(Uncordon, last.Name, nil)
			case "failed over since the backup":
				s.Order(Uncordon, first.Name, nil)
				s.AwaitRunning("web")
				s.takeBackup()
				s.Order(Uncordon, last.Name, nil)
				s.Strike(PowerLoss{first.N(), 24 * time.Hour})
				s.Pass(15 * time.Minute)
			default:
				s.Order(Uncordon, last.Name, nil)
				s.AwaitRunning("web")
				s.takeBackup()
			}
			uid, host := s.AwaitRunning("web")
			if host != last {
				t.Fatalf("the VM runs on %s", host.Name)
			}
			home.stopDaemon(true)
			s.nextGeneration()
			s.restoreCluster(home, false)
			began := s.Elapsed()
			s.Pass(5 * time.Second)
			s.Order(Uncordon, home.Name, nil)
			if name == "limit lowered after the restore" {
				if op := s.Do(&Operation{Verb: SetSettings, Settings: &logv1.Settings{MaxVmLeaseMs: 10_000}}); op.Error != nil {
					t.Fatal(op.Error)
				}
			}
			if name == "failed over since the backup" { // its machine really is off
				if op := s.Do(&Operation{Verb: LoseMember, Name: first.Name, off: true}); op.Error != nil {
					t.Fatal(op.Error)
				}
			}
			// The checker placed objects first. The run continues, to show the second copy.
			for s.Elapsed()-began < 12*time.Minute && (s.failure == nil || s.failure.Promise == "a live VM is where it is placed") {
				if s.failure != nil {
					t.Errorf("%v after the restore: %s", (s.Elapsed() - began).Round(time.Second), s.failure.Text)
					s.failure = nil
				}
				s.RunFor(time.Second)
			}
			if f := s.failure; f != nil {
				s.failure = nil
				n, where := s.Live(uid)
				t.Fatalf("%v after the restore: %d copies, on %v: %s: %s", (s.Elapsed() - began).Round(time.Second), n, where, f.Promise, f.Text)
			}
		})
	}
}
