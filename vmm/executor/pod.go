package executor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// For a pod, the executor only carries actions to the agent and reports back: see vmm/pod.go.

// podFile is in the run directory of a pod, and has the spec and the interfaces of its start, as an Assignment. A restarted
// daemon needs them to supervise the containers, and the cluster may have a newer spec by then.
const (
	podFile         = "pod.pb"
	maxPodFileBytes = 16 << 20
)

// storePod sets v.pod and podFile for a new instance.
func (v *vm) storePod(assignment *logv1.Assignment) error {
	path := filepath.Join(v.paths.Run, podFile)
	if !bootspec.IsPod(assignment.Spec) {
		v.pod = nil
		return os.RemoveAll(path)
	}

	v.pod = &vmm.Pod{Spec: assignment.Spec, Interfaces: assignment.Interfaces}
	return durable.WriteFile(path, logv1.Encode(&logv1.Assignment{Spec: v.pod.Spec, Interfaces: v.pod.Interfaces}), 0o600)
}

// loadPod sets v.pod for a live instance of an earlier daemon.
func (v *vm) loadPod() error {
	content, err := vmdir.ReadFile(filepath.Join(v.paths.Run, podFile), maxPodFileBytes)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	started := new(logv1.Assignment)
	if err := proto.Unmarshal(content, started); err != nil {
		return fmt.Errorf("%s in %s: %w", podFile, v.paths.Run, err)
	}
	v.pod = &vmm.Pod{Spec: started.Spec, Interfaces: started.Interfaces}
	return nil
}

// followContainers watches the containers of a pod exactly while its guest runs on this host.
func (v *vm) followContainers() {
	isRunning := v.alive && v.ready && !v.paused
	if v.pod == nil || !isRunning || v.rec.BelongsElsewhere() {
		v.unfollowContainers()
		return
	}
	if v.unfollow != nil {
		return
	}

	var names []string
	for _, container := range bootspec.PodContainers(v.pod.Spec) {
		names = append(names, container.Name)
	}

	ctx, cancel := context.WithCancel(v.h.ctx)
	v.unfollow = cancel
	report := func(containers []vmm.ContainerReport) {
		v.q.push(func() {
			if ctx.Err() == nil {
				v.pod = &vmm.Pod{Spec: v.pod.Spec, Interfaces: v.pod.Interfaces, Containers: containers}
				v.sendReport()
			}
		})
	}
	v.h.workers.Go(func() { v.h.agents.WatchContainers(ctx, v.paths.Run, names, report) })
}

func (v *vm) unfollowContainers() {
	if v.unfollow != nil {
		v.unfollow()
		v.unfollow = nil
	}
}

// sendContainerAction executes a StartContainer or a StopContainer in the background, so that a guest can't block the VM's queue.
func (v *vm) sendContainerAction(action vmm.Action) {
	if !v.isAliveAs(action.Instance) || v.rec.BelongsElsewhere() {
		return
	}

	ctx := v.exited // the action must not reach the next instance
	v.h.workers.Go(func() {
		if err := v.h.agents.SendContainerAction(ctx, action, v.paths.Run); err != nil {
			v.h.cfg.Log.Debug("the agent has not confirmed an action", "operation", action.Verb, "vm", action.Instance, "container", action.Container, "err", err)
		}
	})
}
