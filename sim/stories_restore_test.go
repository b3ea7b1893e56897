package sim

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

// A VM has a lease of its own that is longer than the long lease. No setting is raised after the
// backup, so the operator of the restore confirms nothing false. The VM's host is alive and does not rejoin.
func TestRestoreWaitsForOwnLeaseOfVM(t *testing.T) {
	for _, name := range []string{
		"unplaced in the backup", "failed over since the backup", "lease raised since the backup",
		"limit lowered after the restore", "placed there in the backup",
	} {
		t.Run(name, func(t *testing.T) {
			s := newStory(t, Config{Servers: 1, Hosts: 2, Settings: &logv1.Settings{LongLeaseMs: 60_000}})
			home, first, last := s.Machines[0], s.Machines[1], s.Machines[2]
			for _, m := range s.Machines {
				s.MustDo(client.Cordon, m.Name, nil)
			}
			spec := ReplaceVM()
			spec.Lease = blixardv1.Milliseconds(600_000)
			raisedLater := name == "lease raised since the backup" || name == "limit lowered after the restore"
			if raisedLater {
				s.MustDo(client.Create, "web", ReplaceVM())
			} else {
				s.MustDo(client.Create, "web", spec)
			}
			switch name {
			case "lease raised since the backup", "limit lowered after the restore":
				s.TakeBackup()
				s.MustDo(client.Update, "web", spec)
				s.MustDo(client.Uncordon, last.Name, nil)
			case "unplaced in the backup":
				s.TakeBackup()
				s.MustDo(client.Uncordon, last.Name, nil)
			case "failed over since the backup":
				s.MustDo(client.Uncordon, first.Name, nil)
				s.AwaitRunning("web")
				s.TakeBackup()
				s.MustDo(client.Uncordon, last.Name, nil)
				s.Inject(fault.PowerLoss{Node: first.Number(), For: 24 * time.Hour})
				s.Wait(15 * time.Minute)
			default:
				s.MustDo(client.Uncordon, last.Name, nil)
				s.AwaitRunning("web")
				s.TakeBackup()
			}
			uid, host := s.AwaitRunning("web")
			if host != last {
				t.Fatalf("the VM runs on %s", host.Name)
			}
			home.StopDaemon(true)
			s.NextGeneration()
			s.RestoreCluster(home, false)
			began := s.Elapsed()
			s.Wait(5 * time.Second)
			s.MustDo(client.Uncordon, home.Name, nil)
			if name == "limit lowered after the restore" {
				if op := s.Do(&client.Operation{Verb: client.SetSettings, Settings: &logv1.Settings{MaxVmLeaseMs: 10_000}}); op.Error != nil {
					t.Fatal(op.Error)
				}
			}
			if name == "failed over since the backup" { // its machine really is off
				if op := s.Do(&client.Operation{Verb: client.RemoveLostNode, Name: first.Name, Off: true}); op.Error != nil {
					t.Fatal(op.Error)
				}
			}
			// The checker placed objects first. The run continues, to show the second instance.
			for s.Elapsed()-began < 12*time.Minute && (s.Failure == nil || s.Failure.Promise == "a live VM is where it is placed") {
				if s.Failure != nil {
					t.Errorf("%v after the restore: %s", (s.Elapsed() - began).Round(time.Second), s.Failure.Text)
					s.Failure = nil
				}
				s.RunFor(time.Second)
			}
			if f := s.Failure; f != nil {
				s.Failure = nil
				n, where := s.Live(uid)
				t.Fatalf("%v after the restore: %d instances, on %v: %s: %s", (s.Elapsed() - began).Round(time.Second), n, where, f.Promise, f.Text)
			}
		})
	}
}
