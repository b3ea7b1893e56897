package backups

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/sim/files/memrestic"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
)

// rates has the probabilities of the faults at one stage of one command.
type rates struct {
	fails, kill, succeed, interleave float64
	// ambush is the probability that an old leader continues just before its successor stores a snapshot.
	ambush float64
	// files is the probability that calls of a process on its own disk may fail.
	files float64
	// skip is the probability that the host skips a share, and garble that a fetched file changes on the server's disk.
	skip, garble float64
	// vanish is the probability that the repository gets a fault during a check, which may take hours.
	vanish float64
	// focus names a command at which the first four faults are much more likely.
	focus string
}

func drawRates(random *rand.Rand) rates {
	draw := func() float64 { return chance.Pick(random, 0, 0.002, 0.01) }
	return rates{
		fails:      draw(),
		kill:       draw() / 2,
		succeed:    draw(),
		interleave: 0.002 + draw(),
		ambush:     chance.Pick(random, 0, 0.3, 0.7),
		files:      chance.Pick(random, 0, 0, 0.3),
		skip:       chance.Pick(random, 0, 0.2, 0.5),
		garble:     chance.Pick(random, 0, 0.1),
		vanish:     chance.Pick(random, 0, 0, 0.03),
		focus:      chance.Pick(random, "forget", "forget", "forget", "check", "prune", "backup", "capture", "export"),
	}
}

func (t *trial) drawFileFaults() strictfs.Faults {
	if !chance.Occurs(t.Random, t.rates.files) {
		return strictfs.Faults{}
	}
	return strictfs.Faults{Full: 0.002, CallFails: 0.002, ReadFails: 0.02}
}

func (p *process) strikes(rate float64) bool {
	if p.command == p.rates.focus {
		rate *= 15
	}
	return chance.Occurs(p.Random, rate)
}

// isSucceeded prefers a server that is about to remove something.
func (p *process) isSucceeded() bool {
	if p.removes && p.command == "snapshots" {
		return chance.Occurs(p.Random, 10*p.rates.succeed)
	}
	return p.strikes(p.rates.succeed)
}

// pause is called at each stage of a command of restic or of the host, and returns the error that ends it there.
func (p *process) pause(command string, stage memrestic.Stage) error {
	p.interrupt(command, stage)
	p.hasRemoved = p.hasRemoved || command == "forget" || command == "prune"
	if p.isKilled {
		return memrestic.ErrKilled
	}
	if p.strikes(p.rates.fails) {
		p.Tracef("%s: %s fails while %s", p.name, command, stage)
		p.CountEvent("ResticFails")
		return &restic.Error{Cause: restic.ErrUnreachable, Detail: "connection reset"}
	}

	switch {
	case command == "snapshots" && stage == memrestic.Starting && p.onListing != nil:
		p.onListing()
		p.onListing = nil
	case command == "check" && chance.Occurs(p.Random, p.rates.vanish):
		p.disturbTarget()
	case command == "restore" && stage == memrestic.Ending && chance.Occurs(p.Random, p.rates.garble):
		p.garbleFetchedFile()
	}
	return context.Cause(p.ctx)
}

// interrupt may kill the process, or let other things happen before it continues.
func (p *process) interrupt(command string, stage memrestic.Stage) {
	if p.isKilled {
		return
	}
	p.command = command
	if stage == memrestic.Starting {
		p.hadLock = p.holdsLock()
		p.Trace(p.name + ": " + command)
	}

	switch {
	case p.strikes(p.rates.kill):
		p.Tracef("%s is killed while %s", p.name, stage)
		p.CountEvent("BackupServerKilled")
		p.kill()
		p.leader = chance.Pick(p.Random, p.servers[:]...)

	case p.holdsLock() && p.isSucceeded():
		p.Tracef("%s is cut off while %s, and loses the lock", p.name, stage)
		p.CountEvent("BackupServerSucceeded")
		p.endSession()
		p.leader = p.servers[1-slices.Index(p.servers[:], p.server)]
		if p.Random.IntN(3) == 0 {
			p.jumpClock()
		}
		p.yield(struct{}{})

	case p.strikes(p.rates.interleave):
		p.Tracef("%s is slow while %s", p.name, stage)
		p.yield(struct{}{})

	case command == "backup" && stage == memrestic.Starting && p.holdsLock() && chance.Occurs(p.Random, p.rates.ambush):
		// An old leader does most harm when its successor has chosen data, and no manifest names them yet.
		if i := slices.IndexFunc(p.processes, (*process).hasLostLock); i >= 0 {
			p.processes[i].resume()
			p.Trace(p.name + " continues")
		}
	}
}

// resumeOther continues a process without the lock. One that has lost the lock may notice that first.
func (t *trial) resumeOther() {
	others := slices.DeleteFunc(slices.Clone(t.processes), (*process).holdsLock)
	if len(others) == 0 {
		return
	}

	p := chance.Pick(t.Random, others...)
	if p.hasLostLock() && t.Random.IntN(5) == 0 {
		p.cancel(errLostLock)
	}
	p.resume()
}

// garbleFetchedFile changes a file that restic has restored, as a faulty disk of the server would.
func (p *process) garbleFetchedFile() {
	paths := slices.DeleteFunc(p.disk.Paths(), func(path string) bool { return len(p.disk.Content(path)) == 0 })
	if len(paths) == 0 {
		return
	}

	path := chance.Pick(p.Random, paths...)
	content := p.disk.Content(path)
	content[p.Random.IntN(len(content))]++
	p.disk.SetContent(path, content)
	p.Tracef("%s: %.50s is damaged", p.name, path)
	p.CountEvent("FetchedFileDamaged")
}

const day = 24 * time.Hour

func (t *trial) passTime() {
	pause := chance.Pick(t.Random, time.Hour, 5*time.Hour, day+time.Hour, 9*day)
	t.Tracef("%v pass", pause)
	t.target.Elapsed += pause
}

func (t *trial) jumpClock() {
	s := chance.Pick(t.Random, t.leader, t.servers[0], t.servers[1])
	s.clockError = chance.Pick(t.Random, 0, 2*time.Hour, -2*time.Hour, 3*day, -3*day, 400*day, -400*day)
	t.Tracef("the clock of %s is wrong by %v", s.name, s.clockError)
	t.CountEvent("BackupClockJumps")
}

// disturbTarget gives the repository a fault that lasts until repairTarget.
func (t *trial) disturbTarget() {
	if len(t.target.Snapshots) == 0 {
		return
	}
	snapshot := chance.Pick(t.Random, t.target.Snapshots...)
	if len(t.records) > 0 && t.Random.IntN(3) > 0 {
		snapshot = cmp.Or(t.target.Find(t.drawRecent().id), snapshot)
	}
	backup := t.recordOf(snapshot.ID)

	switch t.Random.IntN(8) {
	case 0:
		t.Trace("the target refuses deletions")
		t.target.RefusesDeletions = true
	case 1:
		t.Tracef("data of the snapshot %.8s are mislaid", snapshot.ID)
		t.target.MislayData(snapshot)
	case 2:
		t.Tracef("the snapshot %.8s is unreadable", snapshot.ID)
		snapshot.IsUnreadable = true
	case 3:
		if backup != nil {
			t.Tracef("the backup %.8s looks like one of a newer release", snapshot.ID)
			snapshot.ShownTags = strings.Split(strings.Replace(strings.Join(snapshot.Tags, ","), "format=", "format=9", 1), ",")
		}
	default:
		isRecorded := backup == nil || backup.isReported // nothing records that another backup has existed
		if isRecorded && !slices.ContainsFunc(t.processes, (*process).wouldMissLoss) {
			t.Tracef("the snapshot %.8s is mislaid", snapshot.ID)
			t.CountEvent("SnapshotMislaid")
			snapshot.IsMislaid = true
		}
	}
}

// disturbAndRestore is what happens when a user needs a backup before any task has noticed its loss.
func (t *trial) disturbAndRestore() {
	t.disturbTarget()
	for range 3 {
		t.restore()
	}
}

// wouldMissLoss reports whether a process may be past the point at which it can notice that a snapshot vanishes. No code
// can close the gap between a last listing and the removal, or between the reading of the state and a later backup.
func (p *process) wouldMissLoss() bool {
	if p.removes {
		willListAgain := p.onListing != nil || p.command == "check"
		return !willListAgain || !p.holdsLock()
	}
	return p.lockSession == 0 && p.onListing != nil
}

// repairTarget ends the faults of the repository, and follows the advice for backups that are missing or lack data.
func (t *trial) repairTarget() {
	t.Trace("the admin repairs the repository")
	t.target.RefusesDeletions = false
	for _, r := range t.records {
		snapshot := t.target.Find(r.id)
		if snapshot == nil {
			continue
		}

		// The data of a released backup may have been removed in its absence.
		isBroken := r.isLate && t.newInspection().check(r) != nil
		if isBroken || (snapshot.IsMislaid && r.isReleased) {
			t.Tracef("the admin forgets the backup %.8s", r.id)
			t.target.Remove(r.id)
			r.isReleased = true
		}
	}
	t.target.Repair()

	var missing []*record
	for expected := range t.state.ExpectedBackups {
		if expected.MissingRevision != 0 {
			missing = append(missing, t.recordOf(expected.Summary.Id))
		}
	}
	if slices.ContainsFunc(missing, func(r *record) bool { return t.target.Find(r.id) == nil }) {
		t.do(`accept_backup_loss { seen_revision: %d }`, t.state.Revision())
		for _, r := range missing {
			r.isReleased = true
		}
	}
}
