package qmp

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
)

// # How a disk moves with its guest
//
//	target   NBD server on a unix socket, an export for each disk     (Export)
//	source   mirror: everything once, and then whatever is written    (Mirror)
//	         ready: the target has all but the newest writes          (Mirrors)
//	         the guest is stopped; the job is ended, which has the
//	         rest written, and flushed                                (CompleteMirrors)
//
// A failed mirror does not affect the guest, which writes to its own disk first. Jobs and block
// nodes remain until RemoveMirrors.

// mirrorPrefix and the name of the drive form the id of a mirror's export, node and job.
const mirrorPrefix = "move-"

// MirrorState is the progress of a mirror.
type MirrorState struct {
	Drive string
	// Ready means that the target has all data except the newest writes.
	Ready bool
	// Ended means that the job has ended. Error is set if it failed.
	Ended bool
	Error string
	// Done of Total bytes; Total grows when the guest writes again.
	Done, Total uint64
}

type job struct {
	ID       string `json:"id"`
	Status   string `json:"status"`
	Error    string `json:"error"`
	Progress uint64 `json:"current-progress"`
	Total    uint64 `json:"total-progress"`
}

// Values of job.Status.
const (
	jobReady     = "ready"
	jobConcluded = "concluded"
	jobNull      = "null" // the job is being removed
)

// Export lets one client of a unix socket write a drive's disk. The guest must not
// run yet.
func (c *Client) Export(ctx context.Context, socket, drive string) error {
	node, err := c.blockNode(ctx, drive)
	if err != nil {
		return err
	}
	exports, err := c.listExports(ctx)
	if err != nil {
		return err
	}
	id := mirrorPrefix + drive
	if slices.Contains(exports, id) {
		return nil
	}

	// All drives share one server, which an earlier call may have started before it failed.
	if len(exports) == 0 {
		err := c.startNBDServer(ctx, socket)
		if err != nil && !strings.Contains(err.Error(), nbdAlreadyRunning) {
			return err
		}
	}

	export := map[string]any{"type": "nbd", "id": id, "node-name": node, "name": drive, "writable": true}
	return c.Execute(ctx, "block-export-add", export, nil)
}

// Mirror begins to copy a drive's disk to the export of that name on a unix socket.
func (c *Client) Mirror(ctx context.Context, socket, drive string) error {
	id := mirrorPrefix + drive
	target := map[string]any{
		"driver":    "nbd",
		"node-name": id,
		"export":    drive,
		"discard":   "unmap",
		"server":    map[string]any{"type": "unix", "path": socket},
	}
	if err := c.addNode(ctx, target); err != nil {
		return err
	}

	mirror := map[string]any{
		"job-id":       id,
		"device":       drive,
		"target":       id,
		"sync":         "full",
		"auto-dismiss": false, // keeps the result of the job for Mirrors
	}
	return c.Execute(ctx, "blockdev-mirror", mirror, nil)
}

// Mirrors returns the progress of all mirrors.
func (c *Client) Mirrors(ctx context.Context) ([]MirrorState, error) {
	var jobs []job
	if err := c.Execute(ctx, "query-jobs", nil, &jobs); err != nil {
		return nil, err
	}

	var mirrors []MirrorState
	for _, job := range jobs {
		drive, isMirror := strings.CutPrefix(job.ID, mirrorPrefix)
		if !isMirror {
			continue
		}
		mirrors = append(mirrors, MirrorState{
			Drive: drive,
			Ready: job.Status == jobReady,
			Ended: job.Status == jobConcluded || job.Status == jobNull,
			Error: job.Error,
			Done:  job.Progress,
			Total: job.Total,
		})
	}
	return mirrors, nil
}

// CompleteMirrors completes the mirrors of a paused guest. Without an error, the targets have stored every
// write.
func (c *Client) CompleteMirrors(ctx context.Context, drives []string) error {
	for _, drive := range drives {
		// Without force, cancelling a ready mirror completes it.
		if err := c.Execute(ctx, "block-job-cancel", map[string]any{"device": mirrorPrefix + drive}, nil); err != nil {
			return err
		}
	}

	for {
		ended, err := c.haveMirrorsEnded(ctx, len(drives))
		if err != nil {
			return err
		}
		if ended {
			return nil
		}

		if !ctxtime.Sleep(ctx, 5*time.Millisecond) {
			return fmt.Errorf("the disks are not synchronised yet: %w", ctx.Err())
		}
	}
}

// haveMirrorsEnded reports whether all mirrors have ended. A failed mirror is an error, and so are fewer mirrors
// than expected.
func (c *Client) haveMirrorsEnded(ctx context.Context, expected int) (bool, error) {
	mirrors, err := c.Mirrors(ctx)
	if err != nil {
		return false, err
	}

	allEnded := true
	for _, mirror := range mirrors {
		if mirror.Error != "" {
			return false, fmt.Errorf("drive %s: %s", mirror.Drive, mirror.Error)
		}
		if !mirror.Ended {
			allEnded = false
		}
	}

	if len(mirrors) < expected {
		return false, fmt.Errorf("%d of %d mirrors exist", len(mirrors), expected)
	}
	return allEnded, nil
}

// RemoveMirrors cancels all mirrors in any state, and removes their jobs and block nodes.
func (c *Client) RemoveMirrors(ctx context.Context) error {
	if err := c.removeMirrorJobs(ctx); err != nil {
		return err
	}

	nodes, err := c.listNodes(ctx, mirrorPrefix)
	if err != nil {
		return err
	}
	return c.deleteNodes(ctx, nodes, mirrorPrefix)
}

// removeMirrorJobs returns when no job of a mirror is left. A running job needs at least two rounds.
func (c *Client) removeMirrorJobs(ctx context.Context) error {
	for {
		mirrors, err := c.Mirrors(ctx)
		if err != nil {
			return err
		}
		if len(mirrors) == 0 {
			return nil
		}

		for _, mirror := range mirrors {
			// A command fails if the job has just ended, and the next round handles that.
			err := c.cancelOrDismiss(ctx, mirror)
			if err != nil && ctx.Err() != nil {
				return err
			}
		}

		if !ctxtime.Sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf("the mirror of a disk does not end: %w", ctx.Err())
		}
	}
}

// cancelOrDismiss cancels the job of a running mirror, and removes that of a mirror that has ended.
func (c *Client) cancelOrDismiss(ctx context.Context, mirror MirrorState) error {
	id := mirrorPrefix + mirror.Drive
	if mirror.Ended {
		return c.Execute(ctx, "job-dismiss", map[string]any{"id": id}, nil)
	}
	return c.Execute(ctx, "block-job-cancel", map[string]any{"device": id, "force": true}, nil)
}
