package torture_test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/e2e"
	"github.com/blixard/blixard/cmd/blixard/torture"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// backupsSubject saves the other subjects on a schedule. The S3 server is on the client's machine, so the faults of links hit
// its connections. At the end, each VM with data returns to a backup from among the faults.
type backupsSubject struct {
	*tortureRun
	// saved has the backups that the cluster has reported, by the name of the VM, oldest first.
	saved map[string][]*blixardv1.BackupAttempt
}

// committer is a subject whose first VM stores commits.
type committer interface {
	subject
	log() *commitLog
	// readBack returns what the VM has stored.
	readBack() torture.Ledger
}

func newBackupsSubject(r *tortureRun) subject {
	return &backupsSubject{tortureRun: r, saved: map[string][]*blixardv1.BackupAttempt{}}
}

func (s *backupsSubject) vms() []string { return nil }

func (s *backupsSubject) create() {
	schedule := "every 5m"
	if tortureLength() < 15*time.Minute {
		schedule = "every 1m"
	}
	target, keys := s.rig.PublishS3()
	args := []string{"backup", "enable", target, "--schedule", schedule, "--sheet", filepath.Join(s.t.TempDir(), "sheet")}

	s.await("the first backups", func() error {
		enable := s.command(s.machines, *tortureTimeout/2, args...)
		enable.Env = append(enable.Env, keys...)
		return s.runCommand(enable).asError()
	})
}

func (s *backupsSubject) clients() []subjectClient {
	return []subjectClient{{pause: 5 * time.Second, ask: s.learnBackups}}
}

func (s *backupsSubject) learnBackups() error {
	ctx, cancel := context.WithTimeout(s.ctx, briefly)
	defer cancel()
	status, err := s.api.API.Backup.GetBackupStatus(ctx, &blixardv1.GetBackupStatusRequest{})
	if err != nil {
		return err
	}

	for _, subject := range status.Subjects {
		isSame := func(known *blixardv1.BackupAttempt) bool { return known.BackupId == subject.Saved.BackupId }
		if subject.Saved != nil && !slices.ContainsFunc(s.saved[subject.Name], isSame) {
			s.saved[subject.Name] = append(s.saved[subject.Name], subject.Saved)
		}
	}
	return nil
}

// examine must follow that of the other subjects, because a restore gives up their later commits.
func (s *backupsSubject) examine() {
	var lastFault time.Duration
	for _, fault := range s.record.Faults {
		lastFault = max(lastFault, fault.To)
	}
	calm := s.start.Add(lastFault)

	hasRecovered := s.await("scheduled backups after the last fault", func() error { return s.checkSavedSince(calm) })
	s.saveFile("backups.log", fmt.Sprintln(s.blixard(briefly, "backup", "status"), s.blixard(e2e.BootTimeout, "backup", "list", "-o", "wide")))
	if !s.insist("backup", "disable", "-y") || !hasRecovered {
		return
	}

	earlierOrphans := s.listOrphans()
	for _, other := range s.subjects {
		if withData, ok := other.(committer); ok {
			s.restore(withData, calm)
		}
	}

	// A restore keeps the data that it replaces. The earlier orphans stay for the judge of leftovers.
	for _, orphan := range s.listOrphans() {
		if !slices.Contains(earlierOrphans, orphan) {
			s.insist("disk", "purge", "-y", orphan)
		}
	}
}

func (s *backupsSubject) checkSavedSince(since time.Time) error {
	if err := s.learnBackups(); err != nil {
		return err
	}

	const cluster = ""
	for _, name := range append(s.vmNames(), cluster) {
		isNew := func(backup *blixardv1.BackupAttempt) bool { return backup.StartTime.AsTime().After(since) }
		if !slices.ContainsFunc(s.saved[name], isNew) {
			return fmt.Errorf("the subject %q has none", name)
		}
	}
	return nil
}

// restore returns a VM to its last backup before a time, or else to the first one after it. The judge then requires each commit
// that was confirmed before that backup began.
func (s *backupsSubject) restore(of committer, before time.Time) {
	vm := of.vms()[0]
	var chosen *blixardv1.BackupAttempt
	for _, backup := range s.saved[vm] {
		began := backup.StartTime.AsTime()
		provesSomething := len(of.log().confirmedBefore(began)) > 0
		if provesSomething && (chosen == nil || began.Before(before)) {
			chosen = backup
		}
	}
	if chosen == nil {
		return // the judge reports a subject without commits
	}

	began := chosen.StartTime.AsTime()
	s.say("restoring the backup of %s from %s, one of %d", vm, began.Local().Format(time.TimeOnly), len(s.saved[vm]))
	if !s.insist("backup", "restore", "-y", "vm/"+vm, "--at", chosen.BackupId) || !s.insist("vm", "start", vm) {
		return
	}

	var ledger torture.Ledger
	s.await("the restored "+vm, func() error {
		ledger = of.readBack()
		if ledger.Unreadable != "" {
			return fmt.Errorf("it can't be read: %s", ledger.Unreadable)
		}
		return nil
	})
	s.closeConnections()

	ledger.Subject = "the backup of " + ledger.Subject
	ledger.Confirmed = of.log().confirmedBefore(began)
	ledger.IsRestored = true
	s.say("%s has %d commits, and must have %d", ledger.Subject, len(ledger.Stored), len(ledger.Confirmed))
	s.addLedger(ledger)
}

func (s *backupsSubject) listOrphans() (names []string) {
	s.await("the list of orphaned disks", func() error {
		list := s.blixard(briefly, "disk", "list", "--orphaned", "-o", "name")
		names = strings.Fields(list.out)
		return list.asError()
	})
	return names
}

// remove has nothing to delete on the machines.
func (s *backupsSubject) remove() {}
