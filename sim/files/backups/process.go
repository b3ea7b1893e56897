package backups

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/sim/files/memrestic"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// pieceBytes replaces 512 KiB.
const pieceBytes = 8

// process is a round of backups, a deletion or a restore. It is a coroutine, so only one runs at a time.
type process struct {
	*trial
	name   string
	server *server
	files  *strictfs.Process
	disk   *strictfs.Disk

	ctx      context.Context
	cancel   context.CancelCauseFunc
	next     func() (struct{}, bool)
	yield    func(struct{}) bool
	isKilled bool

	// lockSession is the session with which the process has taken the lock of the backups, or 0.
	lockSession uint64
	// command is what the process has done last. hadLock is whether it had the lock when it began that.
	command string
	hadLock bool
	// onListing, if set, is called once, when the next listing reads the repository.
	onListing func()
	// removes is set during a pruning or a deletion, and saving during a backup.
	removes bool
	saving  *record
	// hasRemoved is set if the process may have removed something since the last check of the repository.
	hasRemoved bool
}

// start runs a new process up to its first interruption.
func (t *trial) start(s *server, what string, main func(*process) error) {
	p := &process{trial: t, name: fmt.Sprint(what, " ", t.state.Revision(), " on ", s.name), server: s, disk: strictfs.New(t.Random)}
	p.files = p.disk.Start(t.drawFileFaults(), nil)
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	p.next, _ = iter.Pull(func(yield func(struct{}) bool) { // killAll runs each process to its end
		p.yield = yield
		p.end(main(p))
	})

	t.processes = append(t.processes, p)
	p.resume()
}

// resume runs the process up to its next interruption, or to its end.
func (p *process) resume() {
	p.Trace(p.name + " runs")
	p.next()
	p.judgeChanges()
}

func (p *process) end(err error) {
	p.Tracef("%s ends: %v", p.name, err)
	p.cancel(nil)
	for _, fault := range p.files.Errors {
		p.CountEvent(fault)
	}

	if p.holdsLock() {
		p.endSession()
	}
	p.processes = slices.DeleteFunc(p.processes, func(other *process) bool { return other == p })
}

// kill leaves the code of the process to run to its end, without an effect.
func (p *process) kill() {
	p.isKilled = true
	p.files.IsKilled = true
}

func (t *trial) killAll() {
	for len(t.processes) > 0 {
		t.processes[0].kill()
		t.processes[0].next()
	}
}

func (p *process) holdsLock() bool { return p.state.Session(p.lockSession) != nil }

func (p *process) hasLostLock() bool { return p.lockSession != 0 && !p.holdsLock() }

func (p *process) endSession() { p.do(`session_op { id: %d end: true }`, p.lockSession) }

// lockHolder returns the process that has the lock of the backups, or nil.
func (t *trial) lockHolder() *process {
	if i := slices.IndexFunc(t.processes, (*process).holdsLock); i >= 0 {
		return t.processes[i]
	}
	return nil
}

var errLostLock = errors.New("the session has ended")

// record applies an operation under the lock. The real worker repeats each one until it has the answer.
func (p *process) record(op *logv1.RecordBackupOp) error {
	p.interrupt("record", memrestic.Starting)
	if p.isKilled {
		return memrestic.ErrKilled
	}

	if p.apply(&logv1.Command{IfSession: p.lockSession, Op: &logv1.Command_RecordBackup{RecordBackup: op}}).GetError() != nil {
		return errLostLock
	}
	return nil
}

func (p *process) view() *cluster.State { return p.state.ReadOnlyCopy() }

// openRepository returns the real repository on the faulty parts of the process.
func (p *process) openRepository() *repository.Repository {
	client := &memrestic.Client{
		Target:   p.target,
		Host:     p.server.name,
		Files:    p.disk.Start(strictfs.Faults{}, nil),
		Now:      func() time.Time { return p.now(p.server) },
		Pause:    p.pause,
		OnStored: p.noteSnapshot,
	}
	return newRepository(client, machine{Process: p.files, now: client.Now, isFull: p.Random.IntN(4) == 0}, p.maxPieces)
}

func newRepository(client *memrestic.Client, server machine, maxPieces uint64) *repository.Repository {
	return repository.New(repository.Parts{Restic: client, Machine: server, Dir: "/", PieceBytes: pieceBytes, MaxPieces: maxPieces})
}

// machine implements repository.Machine.
type machine struct {
	*strictfs.Process
	now func() time.Time
	// isFull makes the readers stream images and systems.
	isFull bool
}

func (m machine) Now() time.Time                  { return m.now() }
func (machine) Go(work func())                    { work() }
func (machine) FreeInodes(string) (uint64, error) { return math.MaxUint64, nil }

func (m machine) Space(path string) (vfs.Space, error) {
	space, err := m.Process.Space(path)
	if m.isFull {
		space.Free = 0
	}
	return space, err
}
