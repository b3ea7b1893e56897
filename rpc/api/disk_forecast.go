package api

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
)

// forecastTimeout limits the wait for a host, which may have failed a moment ago.
const forecastTimeout = 5 * time.Second

func (s diskService) ForecastTrash(ctx context.Context, req *blixardv1.ForecastTrashRequest) (*blixardv1.ForecastTrashResponse, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	var volumes []*logv1.ClusterVolume
	for _, name := range req.Volumes {
		if vm, disk, isOwnDisk := strings.Cut(name, "/"); isOwnDisk && view.VM(vm) != nil {
			name = vmspec.OwnVolumeName(view.VM(vm), disk)
		}
		if volume := view.Volume(name); volume != nil {
			volumes = append(volumes, volume)
		}
	}
	var vms []*logv1.VM
	for _, name := range req.Vms {
		if vm := view.VM(name); vm != nil {
			vms = append(vms, vm)
		}
	}

	deletions := view.PlanDeletions(volumes, vms, req.DeleteVolumes)
	purged := s.forecastPurges(ctx, view, deletions)
	response := &blixardv1.ForecastTrashResponse{}
	for _, deletion := range deletions {
		response.Disks = append(response.Disks, forecastOf(view, deletion, purged))
	}
	return response, nil
}

// forecastPurges returns the uids of the volumes that each host would purge at once. A host is left out if that is unknown.
func (s diskService) forecastPurges(ctx context.Context, view *cluster.State, deletions []cluster.PlannedDeletion) map[uint64][]string {
	files := map[uint64][]*logv1.DesiredVolume{}
	for _, deletion := range deletions {
		for host, file := range deletion.Files {
			files[host] = append(files[host], file)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, forecastTimeout)
	defer cancel()

	purged := map[uint64][]string{}
	var mu sync.Mutex
	var wait sync.WaitGroup
	for id, list := range files {
		host := view.Node(id)
		if !record.Responds(host) {
			continue
		}

		wait.Go(func() {
			uids, err := s.hosts.ForecastTrash(ctx, host, list)
			if err != nil && host.Host.GetFacts().GetDiskShortage() == nil {
				return
			}
			if err != nil { // a full host with release 0.1.0 has no forecast, and purges everything
				for _, file := range list {
					uids = append(uids, file.Uid)
				}
			}

			mu.Lock()
			defer mu.Unlock()
			purged[id] = uids
		})
	}
	wait.Wait()
	return purged
}

// forecastOf returns the outcome of one deletion. purged is the result of forecastPurges.
func forecastOf(view *cluster.State, deletion cluster.PlannedDeletion, purged map[uint64][]string) *blixardv1.TrashForecast {
	var keeping, purging, silent []string
	for host, file := range deletion.Files {
		isInSync := file.Deletion.Cause == logv1.DeletionCause_DELETION_CAUSE_REQUESTED && !file.Deletion.Outdated
		if !isInSync || view.Node(host) == nil {
			continue
		}

		name := view.Node(host).Name
		uids, hasAnswered := purged[host]
		switch {
		case !hasAnswered:
			silent = append(silent, name)
		case slices.Contains(uids, file.Uid):
			purging = append(purging, name)
		default:
			keeping = append(keeping, name)
		}
	}

	forecast := &blixardv1.TrashForecast{Disk: view.ShownVolumeName(deletion.Volume), Nodes: silent}
	switch {
	case len(keeping) > 0:
		forecast.Outcome = blixardv1.TrashOutcome_TRASH_OUTCOME_KEPT
		forecast.Nodes = keeping
	case len(purging) > 0:
		forecast.Outcome = blixardv1.TrashOutcome_TRASH_OUTCOME_PURGED
		forecast.Nodes = purging
	}
	slices.Sort(forecast.Nodes)
	return forecast
}
