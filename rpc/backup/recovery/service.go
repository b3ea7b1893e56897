// Package recovery brings a cluster back on new machines, from the repository that its recovery sheet names.
//
//	PlanRecovery     reads the newest state, and chooses a backup for each volume          plan.go
//	RecoverCluster   copies the images and secrets.key to this node, and then takes the    steps.go
//	                 steps of an ordinary restore, with the backups as the chosen disks
//	Worker           populates one volume after the other, as hosts with enough space join     worker.go
//	                 and writes the Nix systems into their stores                          systems.go
//
// Both calls also serve a trial, which is a separate cluster beside the real one (trial.go).
//
// The package stores nothing of its own. The cluster's state shows which steps are done, and which volumes still wait.
// So a repeated call continues an interrupted one, and any server can continue the work of another.
package recovery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/backup/sheet"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/resource"
)

// Service is RecoveryService of the public API.
type Service struct {
	Store   backend.Store
	Changes *gate.Submitter
	// Restore starts the next generation of a cluster on this node, and takes ownership of the state.
	Restore func(ctx context.Context, state *cluster.State, localUser string) error
	Trials  Trials
	// Cluster has the steps that follow each restore.
	Cluster   blixardv1connect.ClusterServiceHandler
	Artifacts hostapi.Artifacts
	Keys      *hostapi.Keys
	Keyring   *hostkey.Keyring
	// Dir is repository.Config.Dir.
	Dir string
}

func (s *Service) PlanRecovery(ctx context.Context, req *blixardv1.PlanRecoveryRequest) (*blixardv1.RecoveryPlan, error) {
	from, err := s.openSource(ctx, req.Sheet)
	if err != nil {
		return nil, withAdvice(err)
	}
	defer from.repository.Close()

	// The damaged backup may be the newest one, and older data are used only on request.
	if damage := from.listing.Unreadable; damage != nil && req.BeforeTime == nil {
		return nil, apierr.FailedPrecondition("a backup can't be read, and may be the newest one: "+damage.Error(),
			"repeat the command with '--at today' to see the newest readable backups")
	}

	isInTime := func(backup *logv1.BackupSummary) bool {
		return req.BeforeTime == nil || !backup.Time.AsTime().After(req.BeforeTime.AsTime())
	}
	planned, err := s.makePlan(ctx, from, selection{allows: isInTime, generation: req.Generation, isStateOnly: req.StateOnly, isTrial: req.Trial})
	if err != nil {
		return nil, withAdvice(err)
	}
	if len(planned.missing) > 0 && req.BeforeTime == nil {
		return nil, apierr.FailedPrecondition("a volume can't get its newest data: "+corebackup.DescribeMissing(planned.missing[0]),
			"put the files back into snapshots/ of the repository; or repeat the command with '--at today' to see the remaining backups")
	}

	described := planned.describe()
	if req.Trial { // no machine must be off, and nobody gets access
		return &blixardv1.RecoveryPlan{Cluster: described.Cluster, Volumes: described.Volumes, BackupIds: described.BackupIds, Warnings: described.Warnings}, nil
	}
	return described, nil
}

func (s *Service) RecoverCluster(
	ctx context.Context, req *blixardv1.RecoverClusterRequest, stream *connect.ServerStream[blixardv1.RecoverClusterResponse],
) error {
	run := &run{Service: s, send: stream.Send, isStateOnly: req.StateOnly, isTrial: req.Trial, start: time.Now()}
	run.announce("reading the repository")
	from, err := s.openSource(ctx, req.Sheet)
	if err != nil {
		return withAdvice(err)
	}
	defer from.repository.Close()

	isConfirmed := map[string]bool{}
	for _, id := range req.BackupIds {
		isConfirmed[id] = true
	}
	allows := func(backup *logv1.BackupSummary) bool { return isConfirmed[backup.Id] }
	run.source = from
	run.plan, err = s.makePlan(ctx, from, selection{allows: allows, isStateOnly: req.StateOnly, isTrial: req.Trial})
	if err != nil {
		return withAdvice(err)
	}
	return withAdvice(run.takeSteps(ctx))
}

// source is the open repository of a sheet.
type source struct {
	sheet       *blixardv1.RecoverySheet
	credentials *logv1.RepositoryCredentials
	repository  *repository.Repository
	listing     *repository.Listing
}

func (s *Service) openSource(ctx context.Context, text string) (*source, error) {
	// The steps act with the key of this node, which its owner can read anyway.
	if caller := gate.CallerOf(ctx); !caller.Local || !caller.Owner {
		return nil, apierr.FailedPrecondition("a cluster can be restored from a sheet only by the owner of a node, at its Unix socket",
			"run the command on that machine as root or as the user of its daemon, without --server")
	}

	const advice = "compare the file with the sheet that 'blixard backup enable' has written"
	parsed, err := sheet.Parse([]byte(text))
	if err != nil {
		return nil, apierr.Invalid("sheet", err.Error(), advice)
	}

	from := &source{sheet: parsed, credentials: resource.RepositoryCredentials(parsed.Credentials)}
	from.repository, err = repository.Open(repository.Config{Target: parsed.Target, Credentials: from.credentials, Dir: s.Dir})
	if err != nil {
		return nil, err
	}
	from.listing, err = from.repository.List(ctx)
	if err != nil {
		_ = from.repository.Close() // the next start removes its files
		return nil, err
	}
	return from, nil
}

// selection limits a plan. See PlanRecoveryRequest.
type selection struct {
	allows      func(*logv1.BackupSummary) bool
	generation  uint64
	isStateOnly bool
	isTrial     bool
}

// makePlan chooses the newest of the selected backups.
func (s *Service) makePlan(ctx context.Context, from *source, selected selection) (*plan, error) {
	isExcluded := func(backup *logv1.BackupSummary) bool {
		return backup.ClusterId != from.sheet.ClusterId || !selected.allows(backup)
	}
	backups := slices.DeleteFunc(slices.Clone(from.listing.Backups), isExcluded)

	state, err := s.stateToContinue(ctx, from.sheet.ClusterId, selected)
	if err != nil {
		return nil, err
	}
	hasSurvived := state == nil && s.Store.Identity().ClusterID == from.sheet.ClusterId
	if hasSurvived && !selected.isStateOnly {
		return nil, apierr.FailedPrecondition("this machine is a node of the old cluster, so it may have newer data than the backups",
			"on a surviving server, begin with 'blixard cluster restore --own-state'; otherwise use the sheet with --state-only")
	}

	// Without the report of its host, a surviving disk would seem to be lost.
	if state != nil && !selected.isStateOnly {
		state, err = s.awaitReports(ctx, state, func(string) {})
		if err != nil {
			return nil, err
		}
	}

	planned := &plan{state: state}
	if state == nil {
		planned, err = from.planState(ctx, backups, selected.generation)
		if err != nil {
			return nil, err
		}
	}

	if damage := from.listing.Unreadable; damage != nil {
		planned.warnings = append(planned.warnings, "a backup can't be read, and may be newer than these: "+damage.Error())
	}
	if !selected.isStateOnly {
		planned.planVolumes(backups)
		planned.warnOfMissing(backups, slices.DeleteFunc(backup.Missing(planned.state, from.listing), isExcluded))
		planned.warnOfSystems(from.listing)
	}
	if !selected.isStateOnly && !selected.isTrial {
		planned.warnOfShares()
		planned.warnOfDirectory(from.sheet.Target)
	}
	return planned, nil
}

// unfinishedRestore returns the state of a restore that this node can continue, or nil if it is to begin one.
func (s *Service) unfinishedRestore(ctx context.Context, clusterID string) (*cluster.State, error) {
	self := s.Store.Identity()
	if self.ClusterID != clusterID || !self.Server {
		return nil, nil
	}

	// A daemon that has just started has no quorum yet, so the status would not tell.
	waiting, cancel := context.WithTimeout(ctx, backend.DecisionTimeout)
	defer cancel()
	view, _ := s.Store.State(waiting, backend.Linearizable)
	if view == nil { // this server has survived the loss of its quorum
		return nil, ctx.Err()
	}

	if !view.IsBeingRestored() {
		return nil, apierr.FailedPrecondition("the cluster of the sheet is running, and needs no restore",
			"'blixard backup restore NAME' restores a project, a VM or a volume")
	}
	return view, nil
}

// reportTimeout is how long the hosts of the restored cluster may take to list their disks.
const reportTimeout = time.Minute

// awaitReports returns view or a later state, in which the unlocated volumes have the files of all hosts that have joined or rejoined.
func (s *Service) awaitReports(ctx context.Context, view *cluster.State, announce func(step string)) (*cluster.State, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()

	for {
		hosts := resource.ReportingHosts(view)
		if len(hosts) == 0 || !view.HasUnlocatedVolumes() {
			return view, nil
		}

		name := hosts[0]
		announce("waiting for the list of the disks on " + name)
		next, err := s.Store.Await(ctx, view.Revision())
		if err != nil || next.Revision() == view.Revision() {
			return nil, apierr.FailedPrecondition("the host "+name+" has not reported its disks, which may be newer than the backups",
				"check its daemon, or switch the machine off and run 'blixard node remove --lost "+name+"'; then repeat the command")
		}
		view = next
	}
}

// planState returns a plan with a saved state, and without volumes.
func (from *source) planState(ctx context.Context, backups []*logv1.BackupSummary, generation uint64) (*plan, error) {
	backup, warnings := chooseState(backups, generation)
	if backup == nil {
		return nil, apierr.NotFound("found no backup of the state of the cluster "+from.sheet.ClusterId,
			"check the cluster and the target in the sheet, and the values of --at and --generation")
	}
	if backup.Incomplete {
		warnings = append(warnings, "the cluster had lost an image, a secret or a host key before this backup; an earlier one, with --at, may have it")
	}

	encoded, keyring, err := from.repository.ReadCluster(ctx, backup.Id)
	if err != nil {
		return nil, err
	}
	header, state, err := cluster.ReadBackup(bytes.NewReader(encoded))
	if err != nil {
		next := tryEarlier
		if errors.Is(err, cluster.ErrBehind) {
			next = "install the newer version on this node, or " + tryEarlier
		}
		return nil, apierr.FailedPrecondition(fmt.Sprintf("can't read the state in the backup %.8s: %v", backup.Id, err), next)
	}
	return &plan{state: state, saved: &savedCluster{id: backup.Id, header: header, keyring: keyring}, warnings: warnings}, nil
}

const tryEarlier = "choose earlier backups with --at"

// withAdvice gives an error the next step. The usual advice for a repository names commands that need a cluster.
func withAdvice(err error) error {
	var refusal *apierr.Refusal
	if err == nil || errors.As(err, &refusal) {
		return err
	}

	advice := "correct the cause, and repeat the command"
	switch {
	case errors.Is(err, restic.ErrNotInstalled):
		advice = restic.Advice(err)
	case errors.Is(err, restic.ErrWrongPassword):
		advice = "correct the password in the sheet"
	case errors.Is(err, restic.ErrDenied):
		advice = "correct the keys in the sheet"
	case errors.Is(err, restic.ErrNoRepository), errors.Is(err, restic.ErrUnreachable):
		advice = "make the target available on this machine; if the repository has moved, correct the target in the sheet"
	case errors.Is(err, restic.ErrDamaged):
		advice = tryEarlier + "; 'restic check --read-data' lists the damage"
	}
	return apierr.FailedPrecondition(err.Error(), advice)
}
