// Package backups simulates scheduled backups: the worker of each server, the repositories, and an admin.
//
// A worker takes the steps of rpc/backup.Worker, and each of its decisions is made by core/backup. It pauses and crashes
// with its daemon. A repository is a list of summaries without data. It may be unreachable, slow, or refuse deletions,
// and another cluster may write to it. A backup may vanish from it, and return later.
package backups

import (
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/clock"
	"github.com/blixard/blixard/sim/world"
)

// The events of backups.
type (
	// Started precedes the other events.
	Started struct {
		world.External
		System *System
	}
	// Begun has a task that a server has found in a state.
	Begun struct {
		world.External
		State  *cluster.State
		Task   backup.Task
		Server string
	}
	// Compared has the backups that a task has listed, and those that it has found to be missing.
	Compared struct {
		world.External
		State           *cluster.State
		Listed, Missing []*logv1.BackupSummary
	}
	// Saved has a backup that a repository has just got. Start is the real time at which it began with State.
	Saved struct {
		world.External
		State  *cluster.State
		Backup *logv1.BackupSummary
		Start  int64
	}
	// Pruned has the decision of a pruning about the backups in Listed, and all that its repository has afterwards.
	Pruned struct {
		world.External
		State                 *cluster.State
		Listed, Removed, Left []*logv1.BackupSummary
		OtherWriter           *logv1.BackupWriter
		Clock                 backup.Clock // of the server
	}
)

// System has the workers, the repositories and the admin of a world.
type System struct {
	w    *world.World
	rand *rand.Rand
	call func(*client.Operation, func(*client.Operation))

	repositories map[string][]*logv1.BackupSummary // by id
	// outageEnd is the real time until which no repository is reachable.
	outageEnd   int64
	isAdminBusy bool
	isStopped   bool
}

// callerNumber follows those of the deployers.
const callerNumber = 100

// Start starts the backups, if the workload has them. The admin works whenever the world is in its phase with faults.
func Start(w *world.World, clients *client.Pool) {
	if !clients.Workload.ScheduledBackups {
		return
	}

	s := &System{
		w:            w,
		rand:         w.Stream("scheduled backups"),
		call:         clients.NewCaller(callerNumber, "backup admin"),
		repositories: map[string][]*logv1.BackupSummary{},
	}
	world.Emit(w, Started{System: s})

	world.Observe(w, func(e world.DaemonStarted) { s.startWorker(e.Daemon) })
	for _, m := range w.Machines {
		if m.Daemon != nil {
			s.startWorker(m.Daemon)
		}
	}
	s.administer()
}

// Stop prevents further rounds, so that a cluster with a schedule of some seconds comes to rest.
func (s *System) Stop() { s.isStopped = true }

// ClockOf reads the wall clock of a machine.
func (s *System) ClockOf(m *world.Machine) backup.Clock {
	return backup.Clock{Now: m.Clock.WallTime(s.w.Now) / record.Second}
}

// CanRead reports whether the host of each volume runs, and has its file.
func (s *System) CanRead(volumes []*logv1.ClusterVolume) bool {
	for _, volume := range volumes {
		host := s.w.MachineOf(volume.NodeId)
		if host == nil || host.Daemon == nil || host.Volumes[volume.Uid] == nil {
			return false
		}
	}
	return true
}

// strikes reports whether a fault occurs, which it does once in n times until the world is healed.
func (s *System) strikes(name string, n int) bool {
	if s.w.Phase != world.Safety || s.rand.IntN(n) != 0 {
		return false
	}
	s.w.CountEvent(name)
	return true
}

func repositoryOf(state *cluster.State) string {
	return state.BackupConfig().GetSettings().GetRepositoryId()
}

var subjectKinds = map[backup.Kind]logv1.SubjectKind{
	backup.KindCluster: logv1.SubjectKind_SUBJECT_KIND_CLUSTER,
	backup.KindVM:      logv1.SubjectKind_SUBJECT_KIND_VM,
	backup.KindVolume:  logv1.SubjectKind_SUBJECT_KIND_VOLUME,
}

// beginSave returns a backup, and the function that completes it.
func (s *System) beginSave(state *cluster.State, task backup.Task, now backup.Clock) (*logv1.BackupSummary, func() *logv1.BackupResult) {
	start := s.w.Now
	summary := &logv1.BackupSummary{
		Id:         s.w.UniqueName("backup"),
		Kind:       subjectKinds[task.Kind],
		Name:       task.Name,
		Project:    task.VM.GetProject(),
		Time:       &timestamppb.Timestamp{Seconds: now.Now},
		ClusterId:  state.Meta().ClusterId,
		Generation: state.Meta().Generation,
		Revision:   state.Revision(),
	}
	if task.Kind != backup.KindCluster {
		summary.Uid = task.UID
		summary.Incomplete = task.Kind == backup.KindVM && s.strikes("BackupIncomplete", 3) // it lacks a secret or an image
	}
	for _, volume := range task.Volumes {
		summary.Volumes = append(summary.Volumes, &logv1.SavedVolume{Uid: volume.Uid, Name: volume.Name, Disk: volume.Disk})
	}

	return summary, func() *logv1.BackupResult {
		if !s.CanRead(task.Volumes) {
			return &logv1.BackupResult{Error: "the host does not send the volume"}
		}

		id := repositoryOf(state)
		s.repositories[id] = append(s.repositories[id], summary)
		s.w.CountEvent("BackupSaved")
		world.Emit(s.w, Saved{State: state, Backup: summary, Start: start})
		return &logv1.BackupResult{
			BackupId:     summary.Id,
			ReadAll:      task.ReadAll,
			MissedChange: task.ReadAll && s.strikes("BackupMissedChange", 20),
		}
	}
}

// beginPrune decides what to remove, and returns the function that does so.
func (s *System) beginPrune(state *cluster.State, now backup.Clock) func() *logv1.BackupResult {
	id := repositoryOf(state)
	pruned := Pruned{State: state, Clock: now, Listed: s.repositories[id]}
	remove, other := backup.Prune(state, pruned.Listed, now)
	pruned.OtherWriter = other

	return func() *logv1.BackupResult {
		if other == nil && s.strikes("DeletionRefused", 10) {
			return &logv1.BackupResult{RefusesDeletions: true}
		}

		for _, listed := range pruned.Listed {
			if !slices.Contains(s.repositories[id], listed) && !slices.Contains(remove, listed.Id) {
				return &logv1.BackupResult{Error: "a backup has vanished during the pruning"}
			}
		}

		for _, stored := range s.repositories[id] {
			if slices.Contains(remove, stored.Id) {
				s.w.CountEvent("BackupPruned")
				pruned.Removed = append(pruned.Removed, stored)
			} else {
				pruned.Left = append(pruned.Left, stored)
			}
		}
		s.repositories[id] = pruned.Left
		world.Emit(s.w, pruned)
		return &logv1.BackupResult{Removed: uint32(len(remove)), OtherWriter: other}
	}
}

// hideBackup takes a backup out of a repository. Most of them return, so that many runs still prune.
func (s *System) hideBackup(repository string) {
	stored := s.repositories[repository]
	i := s.rand.IntN(len(stored))
	s.repositories[repository] = slices.Concat(stored[:i], stored[i+1:])

	if s.rand.IntN(4) != 0 {
		s.w.RunLater(chance.Uniform(s.rand, time.Second, 30*time.Second), func() {
			s.repositories[repository] = append(s.repositories[repository], stored[i])
		})
	}
}

// writeAsRival adds the backup of a cluster that was restored from this one, which still lives.
func (s *System) writeAsRival(state *cluster.State) {
	const year = 365 * 24 * 60 * 60
	clockError := chance.Pick[int64](s.rand, 0, -year, year)

	id := repositoryOf(state)
	s.repositories[id] = append(s.repositories[id], &logv1.BackupSummary{
		Id:         s.w.UniqueName("rival"),
		Kind:       logv1.SubjectKind_SUBJECT_KIND_CLUSTER,
		Time:       &timestamppb.Timestamp{Seconds: (clock.Epoch+s.w.Now)/record.Second + clockError},
		ClusterId:  state.Meta().ClusterId,
		Generation: RivalGeneration,
		Revision:   state.Revision(),
	})
}

// RivalGeneration is the generation of the other cluster that writes to some repositories.
const RivalGeneration = 1 << 40
