package backup

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blixard/blixard/core"
	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// loneServer is a leader with a real state, which applies each command at once. Its tests run on the fake clock of synctest.
type loneServer struct {
	backend.Node
	mu         sync.Mutex
	state      *cluster.State
	outageEnds time.Time
}

func (n *loneServer) Status() core.Status {
	self := core.Identity{ClusterID: "c", ID: cluster.FirstID, Name: "n1", Key: "key", Server: true}
	return core.Status{Identity: self, Leader: self.ID, Applied: n.view().Revision()}
}

func (n *loneServer) Read(context.Context, bool) (*cluster.State, error) { return n.view(), nil }

func (n *loneServer) view() *cluster.State {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state.ReadOnlyCopy()
}

func (n *loneServer) Do(_ context.Context, cmds ...*logv1.Command) ([]*logv1.Response, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Now().Before(n.outageEnds) {
		return nil, apierr.Unavailable("no quorum", "")
	}

	cmd := cmds[0]
	cmd.WallTime = time.Now().UnixNano()
	cmd.LoggedTime = uint64(cmd.WallTime)
	return []*logv1.Response{n.state.Apply(n.state.Revision()+1, 1, cmd)}, nil
}

func (n *loneServer) accept(t *testing.T, cmd *logv1.Command) {
	t.Helper()
	if responses, err := n.Do(t.Context(), cmd); err != nil || responses[0].Error != nil {
		t.Fatal(err, responses)
	}
}

func (n *loneServer) result() *logv1.BackupStatus {
	return n.view().BackupStatus(corebackup.ClusterUID)
}

// startWorker enables backups at midnight, for 19:10 in New York. save is the backup of the cluster.
func startWorker(t *testing.T, save func(ctx context.Context, progress func(uint64)) error) *loneServer {
	n := &loneServer{state: cluster.New()}
	defaults, _ := record.SettingsWithDefaults(nil)
	founder := &logv1.AddNodeOp{Name: "n1", Address: "n1:1", Key: "key", Server: true, MaxClusterVersion: cluster.MaxClusterVersion}
	n.accept(t, &logv1.Command{Op: &logv1.Command_Init{Init: &logv1.InitOp{ClusterId: "c", Generation: 1, Settings: defaults, Node: founder}}})

	settings := &logv1.BackupSettings{Target: "/r", RepositoryId: "r", Schedule: "19:10", TimeZone: "America/New_York", Retention: &logv1.BackupRetention{}}
	enable := &logv1.EnableBackupsOp{Settings: settings, EncryptedCredentials: []byte("sealed")}
	n.accept(t, &logv1.Command{Op: &logv1.Command_EnableBackups{EnableBackups: enable}})

	run := func(ctx context.Context, _ *cluster.State, task corebackup.Task, report Reporter) (*logv1.BackupResult, error) {
		if task.Kind == corebackup.KindPruning {
			return &logv1.BackupResult{}, nil
		}
		return &logv1.BackupResult{}, save(ctx, report.Progress)
	}
	worker := &Worker{Store: backend.Store{Node: n}, RunTask: run, Log: slog.New(slog.DiscardHandler)}
	go worker.Run(t.Context())
	return n
}

func TestWorkerWritesNothingUntilTheNextBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWorker(t, func(context.Context, func(uint64)) error { return nil })
		time.Sleep(time.Minute)
		idle := n.view().Revision()

		time.Sleep(8 * time.Minute)
		if n.result().GetSaved() == nil || n.view().Revision() != idle {
			t.Fatalf("the log has grown from %d to %d, and the status is %v", idle, n.view().Revision(), n.result())
		}
		time.Sleep(2 * time.Minute)
		if n.result().Saved.Revision <= idle {
			t.Error("there is no backup at 00:10 UTC")
		}
	})
}

func TestWorkerKeepsItsResultThroughAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWorker(t, func(ctx context.Context, _ func(uint64)) error {
			ctxtime.Sleep(ctx, 10*time.Minute)
			return ctx.Err()
		})
		time.Sleep(9 * time.Minute)
		n.mu.Lock()
		n.outageEnds = time.Now().Add(2 * time.Minute)
		n.mu.Unlock()

		time.Sleep(3 * time.Minute)
		if n.result().GetSaved() == nil {
			t.Errorf("the status is %v", n.result())
		}
	})
}

func TestWorkerCancelsItsTaskWhenBackupsAreDisabled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started := make(chan context.Context)
		n := startWorker(t, func(ctx context.Context, _ func(uint64)) error {
			started <- ctx
			<-ctx.Done()
			return ctx.Err()
		})
		ctx := <-started
		n.accept(t, &logv1.Command{Op: &logv1.Command_DisableBackups{DisableBackups: &logv1.DisableBackupsOp{}}})

		time.Sleep(time.Minute)
		if ctx.Err() == nil || n.result().Failed != nil {
			t.Errorf("the task has ended with %v, and the status is %v", ctx.Err(), n.result())
		}
	})
}

func TestWorkerFailsATaskWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWorker(t, func(ctx context.Context, progress func(uint64)) error {
			ctxtime.Sleep(ctx, time.Hour)
			progress(minProgressBytes)

			// A hostile host sends just enough to keep its connection.
			for total := uint64(minProgressBytes); ctxtime.Sleep(ctx, 50*time.Minute); total++ {
				progress(total)
			}
			return ctx.Err()
		})
		time.Sleep(maxSaveStall + time.Minute)
		if corebackup.Activity(n.view(), corebackup.ClusterUID).GetReadBytes() < minProgressBytes {
			t.Fatalf("the task is not under way: %v", n.result())
		}

		time.Sleep(time.Hour)
		if failed := n.result().GetFailed(); failed.GetError() != "the work has made almost no progress for 3 hours" || failed.Advice == "" {
			t.Errorf("the failure is %v", failed)
		}
	})
}
