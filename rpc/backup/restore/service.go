package restore

import (
	"context"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/populate"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
)

// Service is RestoreService of the public API.
type Service struct {
	Store        backend.Store
	Changes      *gate.Submitter
	Hosts        *hostapi.Client
	Keys         *hostapi.Keys
	Artifacts    hostapi.Artifacts
	Repositories backup.Repositories
	Disks        blixardv1connect.DiskServiceHandler
}

type responseStream = connect.ServerStream[blixardv1.RestoreBackupResponse]

// RestoreBackup plans a restore, and carries it out unless the request only validates it.
func (s Service) RestoreBackup(ctx context.Context, req *blixardv1.RestoreBackupRequest, stream *responseStream) error {
	if err := validateRequest(req); err != nil {
		return err
	}
	view, err := s.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	if req.Node != "" && view.NodeByName(req.Node) == nil {
		return backend.NotFound(text.NodeNotFound, req.Node)
	}
	if view.BackupConfig() == nil {
		return apierr.From(text.FailedPrecondition("", text.BackupsNotEnabled))
	}

	repo, err := s.Repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return explain(ctx, err, "")
	}
	defer repo.Close()

	r, err := s.prepare(ctx, req, view, repo)
	if err != nil {
		return explain(ctx, err, "")
	}
	return r.serve(ctx, stream)
}

// serve sends the plan, and carries it out unless the request only validates it.
func (r *run) serve(ctx context.Context, stream *responseStream) error {
	plan := r.plan.public()
	withPlan := &blixardv1.RestoreBackupResponse{Part: &blixardv1.RestoreBackupResponse_Plan{Plan: plan}}
	if err := stream.Send(withPlan); err != nil {
		return err
	}
	if r.plan.req.ValidateOnly {
		return nil
	}

	if err := streamProgress(stream, &r.progress, func() error { return r.execute(ctx) }); err != nil {
		return err
	}
	if len(r.leftOut) == 0 {
		return nil
	}
	plan.LeftOut = r.leftOut
	return stream.Send(withPlan)
}

func validateRequest(req *blixardv1.RestoreBackupRequest) error {
	switch {
	case req.Name == "":
		return apierr.Invalid("name", "the name is missing", listAdvice)
	case req.Session == 0 && !req.ValidateOnly:
		return apierr.From(text.Invalid("session", text.RestoreNeedsSession))
	case req.Time != nil && len(req.BackupIds) > 0:
		return apierr.Invalid("time", "the request has both a time and ids of backups", "use one of them")
	case req.NewName == "":
		return nil
	case req.Isolated:
		return apierr.Invalid("new_name", "an isolated restore generates its names", "leave the field empty")
	case req.NewName == req.Name:
		return apierr.Invalid("new_name", "the new name is the old one", "leave out --name to restore in place")
	}
	return apierr.From(vmspec.ValidateName(req.NewName))
}

// prepare reads the manifests that a request needs, and returns a restore that has not begun.
func (s Service) prepare(ctx context.Context, req *blixardv1.RestoreBackupRequest, earlier *cluster.State, repo *repository.Repository) (*run, error) {
	planned, err := Planner{
		Repository:    repo,
		Server:        s.Store.Identity().ID,
		ReadState:     func() (*cluster.State, error) { return s.Store.State(ctx, backend.Linearizable) },
		SecretDiffers: s.Keys.SecretDiffers,
		InspectShare: func(host *logv1.Node, share *hostv1.HostShare) (*hostv1.InspectShareResponse, error) {
			return s.Hosts.InspectShare(ctx, host, &hostv1.InspectShareRequest{Share: share, ForRestore: true})
		},
	}.plan(ctx, req, earlier)
	if err != nil {
		return nil, err
	}
	if err := s.admitShares(ctx, planned); err != nil {
		return nil, err
	}

	populator := populate.Populator{Store: s.Store, Hosts: s.Hosts, Artifacts: s.Artifacts, Repository: repo}
	return &run{Service: s, plan: planned, populator: populator}, nil
}

// manifestReader returns a function that reads each manifest only once, because each read starts restic.
func manifestReader(ctx context.Context, repo *repository.Repository) func(id string) (*logv1.BackupManifest, error) {
	known := map[string]*logv1.BackupManifest{}
	return func(id string) (*logv1.BackupManifest, error) {
		if manifest := known[id]; manifest != nil {
			return manifest, nil
		}
		manifest, err := repo.Manifest(ctx, id)
		known[id] = manifest
		return manifest, err
	}
}

// admitShares applies the rule of an update: a VM with the share of a user gets another program only from that user.
func (s Service) admitShares(ctx context.Context, planned *plan) error {
	const validateOnly = true // the VM has the share already
	for _, vm := range planned.vms {
		if vm.present == nil {
			continue
		}
		update := &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: vm.op.Name, Spec: vm.op.Generation.Spec}}
		if err := s.Changes.AdmitShares(ctx, &logv1.Command{Op: update}, validateOnly); err != nil {
			return err
		}
	}
	return nil
}

// streamProgress sends the progress until work returns. A client that doesn't read can't delay the work.
func streamProgress(stream *responseStream, progress *atomic.Pointer[blixardv1.RestoreProgress], work func() error) error {
	const interval = 500 * time.Millisecond

	result := make(chan error, 1)
	go func() { result <- work() }()
	for {
		select {
		case err := <-result:
			return err
		case <-time.After(interval):
			// If the client has left, the context of the work ends too.
			_ = stream.Send(&blixardv1.RestoreBackupResponse{Part: &blixardv1.RestoreBackupResponse_Progress{Progress: progress.Load()}})
		}
	}
}

// detailOf returns any error as a refusal with advice.
func detailOf(err error) *logv1.Error {
	if detail, _ := apierr.Refused(err); detail != nil {
		detail = proto.CloneOf(detail)
		text.Fill(detail)
		return detail
	}

	advice := restic.Advice(err)
	if advice == "" {
		advice = "correct the cause, and run the command again"
	}
	return &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, Message: err.Error(), Advice: advice}
}

// explain returns the error for the client. outcome is what the restore has changed by then, or "" before it has begun.
func explain(ctx context.Context, err error, outcome string) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	detail := detailOf(err)
	if outcome == "" {
		return apierr.From(detail)
	}
	return apierr.FailedPrecondition(outcome+": "+detail.Message, detail.Advice)
}
